"""E-mail, as Mailpit receives it."""

import html
from email.message import EmailMessage

from clients.notify.api import ROOT
from clients.notify.scene import LATER, LONG_TERM, REMINDER, Scene, User, pick, scenario
from clients.notify.servers import mailpit
from clients.notify.servers.mailpit import body_of
from clients.notify.servers.outside import PAGE_URL, PUBLIC_URL
from clients.notify.servers.script import Reply
from harness.lab import expect, until


def reader(scene: Scene, credits: int = 1) -> User:
    """A user with an address."""
    user = scene.user(credits=credits)
    user.set_email()
    return user


def unsubscribe_path(mail: EmailMessage) -> str:
    """The link of `List-Unsubscribe`, without the public address and the root of the API."""
    link, start = str(mail["List-Unsubscribe"]).strip(), f"<{PUBLIC_URL}{ROOT}"
    expect("the start of the link", link[:len(start)], start)
    return link[len(start):-1]


@scenario
def mail_headers(scene: Scene) -> None:
    """A mail has its sender, subject, date, id, text, page and unsubscribe link."""
    scene.template()
    user = reader(scene)
    message = user.send(channels=["mail"], page="/courses/algebra")
    user.delivered(message, "mail")
    (mail,) = scene.outside.mailpit.mails(user.email)
    expect("the headers", [str(mail[it]) for it in ("From", "To", "Subject", "List-Unsubscribe-Post")],
           ["School <no-reply@school.example>", user.email, f"Title of {REMINDER}", "List-Unsubscribe=One-Click"])
    expect("whether it has a date and the message's id",
           [bool(mail["Date"].datetime), message["id"] in mail["Message-ID"]], [True, True])
    wanted = ["Course", "Algebra", f"{PAGE_URL}/courses/algebra", f"{PUBLIC_URL}{ROOT}{unsubscribe_path(mail)}"]
    expect("what the text lacks", [it for it in wanted if it not in body_of(mail)], [])
    expect("the defects", [it for part in mail.walk() for it in part.defects], [])


@scenario
def mail_text(scene: Scene) -> None:
    """Any script, long lines and lines with only a dot arrive unchanged. Markup in values stays text."""
    title, markup = "课程提醒 für Zoë 😀 " * 6 + "<i>", '<script>alert("a")</script><a href="/x">&amp;'
    scene.template(title=title, text="{{a}}\n.\n..\n{{b}}\nBcc: eve@school.example",
                   fields=[{"name": it, "type": "text", "max_length": 2000} for it in "ab"])
    user = reader(scene)
    user.delivered(user.send(channels=["mail"], data={"a": markup, "b": "代数é" * 400}, page='/a"><img>'), "mail")
    (mail,), (raw,) = scene.outside.mailpit.mails(user.email), scene.outside.mailpit.raw(user.email)
    expect("the subject", str(mail["Subject"]), title)
    expect("whether the text is unchanged", f"{markup}\n.\n..\n{'代数é' * 400}\n" in body_of(mail).replace("\r\n", "\n"), True)
    expect("whether the headers are ASCII", raw.partition(b"\r\n\r\n")[0].isascii(), True)
    expect("whether all lines fit SMTP", max(map(len, raw.split(b"\r\n"))) <= 998, True)
    expect("further recipients", scene.outside.mailpit.summaries(user.email)[0]["Bcc"] or [], [])
    if page := body_of(mail, "html"):
        expect("the markup in the HTML", [it for it in ("<script", '<a href="/x"', "<i>", "<img") if it in page], [])
        expect("whether the HTML shows the value", markup in html.unescape(page), True)


@scenario
def addresses(scene: Scene) -> None:
    """An address cannot add a header or a recipient. Without one, only the delivery fails."""
    scene.template()
    user = scene.user(credits=1)
    for address in ("ada", "a@x.example\r\nBcc: b@x.example", "a@x.example, b@x.example", "a@x.example> X"):
        scene.app.refuses("400", f"PUT {user.path}/contact", {"email": address})
    message = user.send(channels=["mail"])
    user.delivered(message, "mail", "failed")
    user.set_email()
    scene.app(f"POST {user.route(message)}/resend", {"channel": "mail"})
    user.delivered(message, "mail")
    expect("the mails and the notices", [len(scene.outside.mailpit.mails(user.email)), len(user.inbox())], [1, 1])


@scenario
def one_click(scene: Scene) -> None:
    """Opening the unsubscribe link changes nothing. A POST as in RFC 8058 withdraws that template only."""
    scene.template(title="<script>alert(1)</script>", **LONG_TERM)
    scene.template("other")
    user = reader(scene)
    user.accept("other")
    user.delivered(user.send(channels=["mail"]), "mail")
    waiting, before = user.send(**LATER), user.export()
    path = unsubscribe_path(scene.outside.mailpit.mails(user.email)[0])
    page = scene.anonymous.ask(f"GET {path}")
    expect("the page", [page.status, page.headers.get_content_type(), "<form" in page.text], [200, "text/html", True])
    expect("the user after opening it", user.export(), before)
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    # A mail provider sends no origin. The page's button sends the public one.
    for headers in (form, form | {"Origin": PUBLIC_URL}):
        done = scene.anonymous.ask(f"POST {path}", b"List-Unsubscribe=One-Click", headers=headers)
        expect("the status, and whether a page has the markup",
               [done.status, "<script>alert" in page.text + done.text], [200, False])
    expect("a send and the waiting message",
           [user.try_send().outcome, user.current(waiting)["state"]], ["409 no_consent", "cancelled"])
    expect("the last change", pick(user.export()["history"][-1], "what", "template", "source"), ["withdraw", REMINDER, "mail"])
    expect("the credits of the other template", user.credits("other"), 1)


@scenario
def smtp_errors(scene: Scene) -> None:
    """A 4xx is retried until the server takes the mail. A 5xx ends the delivery at once, unless it is about the sender."""
    scene.template(channels=["mail-faulty"], **LONG_TERM)
    user, server = reader(scene), scene.outside.faulty_mailpit
    for step, code in (("Sender", 451), ("Recipient", 451), ("Sender", 550)):
        server.fail(step, code)
        message = user.send()
        until("two failed attempts", lambda: len(user.delivery(message, "mail-faulty")["log"]) >= 2)  # noqa: B023
        server.fail()
        expect("whether the log has the code", str(code) in user.delivered(message, "mail-faulty")["log"][0]["result"], True)
    server.fail("Recipient", 550)
    delivery = user.delivered(user.send(), "mail-faulty", "failed")
    expect("the attempts, and whether the log has the code",
           [delivery["attempts"], "550" in delivery["log"][0]["result"]], [1, True])
    expect("the mails", len(server.mails(user.email)), 3)


@scenario
def lost_smtp_answer(scene: Scene) -> None:
    """After a lost answer to the final dot, the mail comes again with the same `Message-ID`."""
    scene.template()
    user = reader(scene)
    scene.outside.relay.script.plan(user.id, Reply(is_lost=True))
    user.delivered(user.send(channels=["mail"]), "mail")
    ids = [it["Message-ID"] for it in scene.outside.mailpit.mails(user.email)]
    expect("the ids", ids, ids[:1] * 2)


@scenario
def starttls(scene: Scene) -> None:
    """A server that demands STARTTLS and a login gets the mail, but not with a wrong password or an unknown CA."""
    scene.template()
    user = reader(scene)
    message = user.send(channels=["mail-guarded", "mail-wrong-password", "mail-untrusted"])
    user.delivered(message, "mail-guarded")
    for channel in ("mail-wrong-password", "mail-untrusted"):
        user.delivered(message, channel, "failed")
    expect("the logins of the mails",
           [it["Username"] for it in scene.outside.guarded_mailpit.summaries(user.email)], [mailpit.USER])


@scenario
def smtps(scene: Scene) -> None:
    """A server that demands TLS from the start gets the mail."""
    scene.template()
    user = reader(scene)
    user.delivered(user.send(channels=["mail-smtps"]), "mail-smtps")
    expect("the mails", len(scene.outside.smtps_mailpit.mails(user.email)), 1)
