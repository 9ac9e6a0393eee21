"""The receiver of webhooks. The `standardwebhooks` package checks their signatures."""

from base64 import b64encode

from clients.notify.servers.endpoint import Endpoint, Request
from clients.notify.servers.script import Reply

SECRET, NEXT_SECRET, OTHER_SECRET = (f"whsec_{b64encode(it * 32).decode()}" for it in (b"a", b"b", b"c"))


def is_signed(request: Request, secret: str = SECRET) -> bool:
    """Whether the package accepts a request with this secret."""
    # pytest imports this module before the package is installed.
    from standardwebhooks import Webhook, WebhookVerificationError

    try:
        Webhook(secret).verify(request.body, request.headers)
    except WebhookVerificationError:
        return False
    return True


def user_of(request: Request) -> str:
    """The user that a webhook is about."""
    return str(request.json.get("data", {}).get("user"))


class Receiver(Endpoint):
    """Takes webhooks at any path."""

    def respond(self, request: Request) -> tuple[Reply, object]:
        return self.script.next(user_of(request)), {}

    def about(self, user: str) -> list[Request]:
        """The requests about a user so far."""
        return [it for it in self.requests if user_of(it) == user]
