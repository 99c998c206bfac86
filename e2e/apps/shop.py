"""A Django site with the settings of docs/guides/applications.md. The version "broken" passes only its health check."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.urls import path, re_path
from django.utils.html import format_html

VERSION = os.environ["VERSION"]

settings.configure(
    ALLOWED_HOSTS=[".shop.localhost"],
    SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
    SECRET_KEY="only for tests",
    ROOT_URLCONF=__name__,
    MIDDLEWARE=[
        "django.middleware.common.CommonMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
    ],
)


def page(request):
    if VERSION == "broken":
        raise RuntimeError("a migration is missing")
    return HttpResponse(format_html(
        '<h1>{}: {} {} {}</h1>'
        '<form method="post"><input type="hidden" name="csrfmiddlewaretoken" value="{}"><button>Order</button></form>',
        VERSION, request.method, request.build_absolute_uri(), request.headers.get("X-User", ""), get_token(request),
    ))


urlpatterns = [path("healthz", lambda request: HttpResponse("ok")), re_path("", page)]
application = get_wsgi_application()
