"""A FastAPI application that stores rows with async SQLAlchemy."""

import os
from contextlib import asynccontextmanager

import highwater.aio
from fastapi import FastAPI
from highwater.sqlalchemy import id_default
from sqlalchemy import BigInteger
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

client = highwater.aio.Client(deadline=float(os.environ["DEADLINE"]), range_max=int(os.environ["RANGE_MAX"]))
engine = create_async_engine("postgresql+asyncpg://")
sessions = async_sessionmaker(engine, expire_on_commit=False)


class Base(DeclarativeBase):
    pass


class Photo(Base):
    __tablename__ = "photo"
    id: Mapped[int] = mapped_column(BigInteger, primary_key=True, insert_default=id_default(client.sequence("photos")))
    request: Mapped[str]


@asynccontextmanager
async def lifespan(_app):
    async with client:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/photos/{name}")
async def create(name: str):
    photos = [Photo(request=name) for _ in range(3)]
    async with sessions.begin() as session:
        session.add_all(photos)
    return {"pid": os.getpid(), "ids": [str(photo.id) for photo in photos]}
