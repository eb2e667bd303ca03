"""A Django site with the middleware of the examples."""

from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from tests.system.client.applications.work import count

urlpatterns = [path("", lambda request: HttpResponse(count()))]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
