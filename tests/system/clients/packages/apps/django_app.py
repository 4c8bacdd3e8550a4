"""A Django site that takes an id while it loads, before the server forks its workers."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, models
from django.http import JsonResponse
from django.urls import path
from highwater.django import IdField

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "CONN_MAX_AGE": None}},
    HIGHWATER={"DEADLINE": float(os.environ["DEADLINE"]), "RANGE_MAX": int(os.environ["RANGE_MAX"])},
    LOGGING={"version": 1, "handlers": {"log": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["log"]}},
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
)
application = get_wsgi_application()


class Photo(models.Model):
    id = IdField("photos", primary_key=True)
    request = models.TextField()

    class Meta:
        app_label = "photos"
        db_table = "photo"


def create(_request, name):
    photos = [Photo.objects.create(request=name)]
    photos += Photo.objects.bulk_create([Photo(request=name), Photo(request=name)])
    return JsonResponse({"pid": os.getpid(), "ids": [str(photo.id) for photo in photos]})


urlpatterns = [path("photos/<name>", create)]

Photo.objects.create(request="before the fork")
connection.close()  # the workers must not share it
