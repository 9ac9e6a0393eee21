"""A mock of WeChat's two calls: `stable_token` and `subscribe/send`. It follows WeChat's documentation, not a recording."""

from collections import defaultdict
from contextlib import ExitStack
from urllib.parse import parse_qs, urlsplit

from clients.notify.servers.endpoint import Endpoint, Request
from clients.notify.servers.script import Reply

SECRET = "the-secret-at-wechat"
TOKEN_PATH, SEND_PATH = "/cgi-bin/stable_token", "/cgi-bin/message/subscribe/send"


class WeChat(Endpoint):
    """Each app id has one valid token."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self._generations: dict[str, int] = defaultdict(int)
        # The sends that had a valid token.
        self._sends: list[Request] = []

    def end_token(self, app_id: str) -> None:
        """Makes the current token invalid."""
        self._generations[app_id] += 1

    def token_requests(self, app_id: str) -> list[Request]:
        """The requests for a token so far."""
        return [it for it in self.requests if it.path == TOKEN_PATH and it.json.get("appid") == app_id]

    def about(self, openid: str) -> list[Request]:
        """The sends to a user so far, without those that failed for their token."""
        return [it for it in self._sends if it.json["touser"] == openid]

    def _token(self, app_id: str) -> str:
        return f"access_{self._generations[app_id]}_{app_id}"

    def respond(self, request: Request) -> tuple[Reply, object]:
        url, body = urlsplit(request.path), request.json
        if url.path == TOKEN_PATH:
            if (body.get("grant_type"), body.get("secret")) != ("client_credential", SECRET):
                return Reply(), {"errcode": 40125, "errmsg": "invalid appsecret"}
            if body.get("force_refresh"):
                self.end_token(body["appid"])
            return Reply(), {"access_token": self._token(body["appid"]), "expires_in": 7200}
        if url.path != SEND_PATH:
            return Reply(404), {}
        token = parse_qs(url.query).get("access_token", [""])[0]
        if token != self._token(token.split("_", 2)[-1]):
            return Reply(), {"errcode": 40001, "errmsg": "invalid credential"}
        self._sends.append(request)
        reply = self.script.next(body["touser"])
        return reply, {"errcode": reply.errcode, "errmsg": "planned error" if reply.errcode else "ok"}
