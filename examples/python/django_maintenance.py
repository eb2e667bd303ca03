"""Django middleware that closes the site while the key ``site/closed`` exists.

Add ``"django_maintenance.middleware"`` to ``MIDDLEWARE``, and run ``tkv put site/closed "Back at noon" --ttl=30m``.
The mirror starts on the first request, so commands such as ``manage.py migrate`` do not need a server.
"""

from collections.abc import Callable

from django.http import HttpRequest, HttpResponse

from twistedkv.client import BlockingClient

kv = BlockingClient()

View = Callable[[HttpRequest], HttpResponse]
site = kv.mirror_text("site/")


def middleware(get_response: View) -> View:
    def respond(request: HttpRequest) -> HttpResponse:
        if notice := site.get("closed"):
            return HttpResponse(notice, status=503, content_type="text/plain")
        return get_response(request)

    return respond
