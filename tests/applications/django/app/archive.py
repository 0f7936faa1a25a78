"""A Django site that stores uploads, and a Celery worker that files them. Both must see the same directory."""

from pathlib import Path

from celery import Celery
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

UPLOADS = Path("/uploads")

settings.configure(ROOT_URLCONF=__name__, SECRET_KEY="test", ALLOWED_HOSTS=["*"])
app = Celery(broker="redis://redis")


@app.task
def file_upload(name):
    (UPLOADS / f"{name}.new").rename(UPLOADS / f"{name}.filed")


def uploads(request):
    if request.method == "POST":
        name = request.POST["name"]
        (UPLOADS / f"{name}.new").write_text(name)
        file_upload.delay(name)
    return HttpResponse(" ".join(file.read_text() for file in UPLOADS.glob("*.filed")))


urlpatterns = [path("", uploads)]
application = get_wsgi_application()
