"""A school's site. A visitor asks for a reminder of a course, and the broker sends it shortly before the course begins."""

import base64
import html
import json
import os
import re
import secrets
import sys
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from string import Template
from typing import Any

HERE = Path(__file__).resolve().parent
BROKER = os.environ.get("BROKER_URL", "http://127.0.0.1:9644").rstrip("/")
API = f"{BROKER}/api/v1/notify"
LOGIN = os.environ.get("BROKER_LOGIN")
# How long after the tap the first course's reminder comes.
SOON_SECONDS = float(os.environ.get("SOON_SECONDS", "10"))
TEMPLATE = {
    "title": "Your course begins soon",
    "fields": [{"name": "thing1", "label": "Course"}, {"name": "time2", "label": "Begins at"}],
    "text": "{{thing1}} begins at {{time2}}.",
}
LEAD_SECONDS = 15 * 60


@dataclass(frozen=True)
class Course:
    """A real course has a date. These always lie ahead, so that the example works at any time."""

    name: str
    about: str
    reminder_in_seconds: float


COURSES = {
    "algebra": Course("Algebra", "Groups, rings and fields, in room 101.", SOON_SECONDS),
    "botany": Course("Botany", "How plants grow, in the greenhouse.", 3600),
    "chemistry": Course("Chemistry", "Acids and bases, in the laboratory.", 86400),
}


def call(method: str, route: str, body: object = None, key: str | None = None) -> Any:
    """Calls the application's API. Repeats a request that has no clear answer; the key makes that safe."""
    headers = {"Content-Type": "application/json"}
    if key:
        headers["Idempotency-Key"] = key
    if LOGIN:
        headers["Authorization"] = "Basic " + base64.b64encode(LOGIN.encode()).decode()
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{API}/apps/school/{route}", data, headers, method=method)
    pauses = [0.2, 1, 3]
    while True:
        try:
            with urllib.request.urlopen(request, timeout=30) as answer:
                return json.load(answer)
        except OSError as error:
            if not pauses or (isinstance(error, urllib.error.HTTPError) and error.code != 503):
                raise
            time.sleep(pauses.pop(0))


def remind(user: str, item: str) -> None:
    """Schedules the reminder. The broker refuses it unless the user has agreed, so the page needs no trust."""
    earlier = [it["state"] for it in call("GET", f"users/{user}")["messages"] if it["item"] == item]
    if "waiting" in earlier:
        return
    course = COURSES[item]
    due = time.time() + course.reminder_in_seconds
    begins = time.strftime("%Y-%m-%d %H:%M", time.localtime(due + LEAD_SECONDS))
    message = {
        "user": user,
        "template": "reminder",
        "item": item,
        "data": {"thing1": course.name, "time2": begins},
        "page": f"/courses/{item}",
        "at": int(due * 1000),
        "expires_in_ms": LEAD_SECONDS * 1000,
    }
    # The key says what the message is for. So two tabs that get here together schedule one reminder.
    call("POST", "messages", message, key=f"{item}-{len(earlier)}")


def card(item: str) -> str:
    """The HTML of one course, with its button."""
    course = COURSES[item]
    return f"""<article><h2><a href="/courses/{item}">{html.escape(course.name)}</a></h2><p>{html.escape(course.about)}</p>
<walser-subscribe templates="reminder" item="{item}" label-subscribe="Remind me"></walser-subscribe></article>"""


class Site(BaseHTTPRequestHandler):
    """Serves the pages, a token for the visitor, and the request for a reminder."""

    def visitor(self) -> str | None:
        """A random cookie stands in for your login."""
        cookie = re.search(r"(?:^|; )visitor=([0-9a-f]{32})(?:;|$)", self.headers.get("Cookie", ""))
        return cookie[1] if cookie else None

    def course(self, pattern: str) -> str | None:
        """The course that the path names."""
        return next((item for item in COURSES if self.path == pattern.format(item)), None)

    def do_GET(self) -> None:
        """Serves the list of courses, one course, or the script."""
        item = self.course("/courses/{}")
        if self.path == "/page.js":
            self.answer(200, (HERE / "page.js").read_text(encoding="utf-8"), "text/javascript")
        elif item or self.path == "/":
            title = COURSES[item].name if item else "Courses"
            cards = "".join(map(card, [item] if item else COURSES))
            page = Template((HERE / "page.html").read_text(encoding="utf-8"))
            text = page.substitute(api=html.escape(API), title=html.escape(title), courses=cards)
            self.answer(200, text, "text/html", self.visitor() or secrets.token_hex(16))
        else:
            self.answer(404, "There is no such page.")

    def do_POST(self) -> None:
        """Makes a token, or schedules a reminder."""
        user, item = self.visitor(), self.course("/courses/{}/reminder")
        try:
            if not user:
                self.answer(403, "The site needs its cookie.")
            elif self.path == "/token":
                self.answer(200, call("POST", "tokens", {"user": user})["token"])
            elif item:
                remind(user, item)
                self.answer(200, f"We will remind you of {COURSES[item].name}.")
            else:
                self.answer(404, "There is no such course.")
        except urllib.error.HTTPError as refusal:
            self.answer(refusal.code, json.load(refusal)["error"]["message"])
        except OSError:
            self.answer(502, "The broker does not answer.")

    def answer(self, status: int, text: str, media: str = "text/plain", visitor: str | None = None) -> None:
        """Sends the whole answer."""
        self.send_response(status)
        self.send_header("Content-Type", f"{media}; charset=utf-8")
        self.send_header("Cache-Control", "no-store")
        if visitor:
            self.send_header("Set-Cookie", f"visitor={visitor}; Path=/; HttpOnly; SameSite=Lax")
        self.end_headers()
        self.wfile.write(text.encode())


def main() -> None:
    """Declares the template, which changes nothing at a second start, and serves until it is stopped."""
    try:
        call("PUT", "templates/reminder", TEMPLATE)
    except OSError as error:
        sys.exit(f"Cannot declare the template at {BROKER}: {error}")
    with ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", "8000"))), Site) as server:
        print(f"Open http://127.0.0.1:{server.server_port}/", flush=True)
        server.serve_forever()


if __name__ == "__main__":
    main()
