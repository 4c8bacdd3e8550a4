from django.db import models
from highwater.django import IdField


class Tag(models.Model):
    id = IdField("tags", primary_key=True)


class Album(models.Model):
    id = IdField("albums", primary_key=True)
    title = models.CharField(max_length=20)
    tags = models.ManyToManyField(Tag, blank=True)


class SharedAlbum(Album):
    owner = models.CharField(max_length=20)


class Photo(models.Model):
    id = IdField("photos", primary_key=True)
    album = models.ForeignKey(Album, models.CASCADE)
    title = models.CharField(max_length=20)


class Order(models.Model):
    number = IdField("orders", unique=True)
