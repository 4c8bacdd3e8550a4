from django.contrib import admin
from django.http import JsonResponse
from django.urls import path

from .models import Album, Photo


class PhotoInline(admin.TabularInline):
    model = Photo


admin.site.register(Album, inlines=[PhotoInline])


async def create_albums(_request):
    saved = Album(title="saved")
    await saved.asave()
    created = await Album.objects.acreate(title="created")
    bulk = await Album.objects.abulk_create([Album(title="bulk")])
    return JsonResponse({"ids": [album.id for album in (saved, created, *bulk)]})


urlpatterns = [path("admin/", admin.site.urls), path("albums", create_albums)]
