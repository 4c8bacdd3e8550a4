"""`highwater.sqlalchemy` with a real node, and with sync and async engines for SQLite and PostgreSQL."""

import asyncio
import itertools

import highwater
import highwater.aio
import sqlalchemy as sa
from cluster import Cluster
from highwater.sqlalchemy import id_default
from highwater.testing import FakeCluster
from nodes import PATIENCE, Case
from orm_support import class_scope, proxy_on_event_loop
from postgres import Postgres
from sqlalchemy.dialects import mssql, mysql, oracle, postgresql, sqlite
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column, relationship

FIRST = 2**53 + 1


def define(sequence):
    """Returns new models whose keys come from `sequence`."""
    default = id_default(sequence)

    class Base(DeclarativeBase):
        pass

    class Photo(Base):
        __tablename__ = "photo"
        id: Mapped[int] = mapped_column(sa.BigInteger, primary_key=True, insert_default=default)
        title: Mapped[str] = mapped_column(sa.String(20), default="")

    class Comment(MappedAsDataclass, Base):
        __tablename__ = "comment"
        id: Mapped[int] = mapped_column(sa.BigInteger, primary_key=True, insert_default=default, init=False)
        photo_id: Mapped[int] = mapped_column(sa.ForeignKey("photo.id"), init=False)
        photo: Mapped[Photo] = relationship()

    return Photo, Comment


class Defaults(Case):
    names = (f"photos-{number}" for number in itertools.count())

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.cluster, cls.postgres = Cluster(scope, size=1), Postgres(scope)
        cls.server = f"//postgres@/postgres?host={cls.postgres.host}&port=5432"

    def new_sequence(self):
        name = next(self.names)
        self.cluster.cli("sequence", "create", name, "--start", FIRST, "--column", "bigint")
        return name

    def session(self, url, model):
        engine = sa.create_engine(url)
        self.addCleanup(engine.dispose)
        session = Session(engine)
        self.addCleanup(session.close)  # rolls back, so PostgreSQL drops the tables
        model.metadata.create_all(session.connection())
        return session

    def assert_each_insert_takes_one_id_per_row(self, session, photo, comment):
        table, rows = photo.__table__, [{"title": "bulk"}] * 40
        parent = photo()
        child, added = comment(photo=parent), [photo() for _ in range(40)]
        session.add(child)
        session.flush()
        session.add_all(added)
        session.flush()
        returned = session.scalars(sa.insert(photo).returning(photo.id, sort_by_parameter_order=True), rows).all()
        session.execute(sa.insert(photo), rows)
        session.bulk_save_objects([photo(), photo()])
        session.execute(table.insert(), rows)
        session.execute(table.insert().values(rows))
        session.execute(sa.insert(photo).values(rows))
        session.add(photo(id=0))
        parent.title = "updated"
        session.flush()
        (last,) = session.execute(table.insert()).inserted_primary_key

        self.assertEqual((child.photo_id, child.id, last), (FIRST, FIRST + 1, FIRST + 244))
        self.assertEqual([one.id for one in added] + returned, list(range(FIRST + 2, FIRST + 82)))
        stored = session.scalars(sa.select(photo.id).order_by(photo.id)).all()
        self.assertEqual(stored, [0, FIRST, *range(FIRST + 2, last + 1)])

    def test_sync_engines(self):
        for url in ("sqlite://", f"postgresql+psycopg:{self.server}"):
            with self.subTest(url):
                models = define(self.client(self.cluster.urls).sequence(self.new_sequence()))
                self.assert_each_insert_takes_one_id_per_row(self.session(url, models[0]), *models)

    def test_async_engines_do_not_block_the_event_loop(self):
        async def insert(url, kind, name):
            engine = create_async_engine(url)
            async with proxy_on_event_loop(self.cluster.urls[0]) as proxy, AsyncSession(engine) as session:
                client = kind([proxy], deadline=PATIENCE, range_max=30)
                models = define(client.sequence(name))
                await (await session.connection()).run_sync(models[0].metadata.create_all)
                await session.run_sync(self.assert_each_insert_takes_one_id_per_row, *models)
                await (client.close() if kind is highwater.aio.Client else asyncio.to_thread(client.close))
            await engine.dispose()

        urls = ("sqlite+aiosqlite://", f"postgresql+asyncpg:{self.server}", f"postgresql+psycopg:{self.server}")
        for url, kind in itertools.product(urls, (highwater.aio.Client, highwater.Client)):
            with self.subTest(url, client=kind):
                asyncio.run(insert(url, kind, self.new_sequence()))

    def test_ddl_has_no_default_and_no_autoincrement(self):
        photo, _ = define(lambda: self.fail("DDL must not use the sequence"))
        key = sa.Column("id", sa.BigInteger, primary_key=True, autoincrement=False)
        plain = sa.Table("photo", sa.MetaData(), key, sa.Column("title", sa.String(20), nullable=False))

        for database in (mssql, mysql, oracle, postgresql, sqlite):
            ours, expected = (sa.schema.CreateTable(table) for table in (photo.__table__, plain))
            self.assertEqual(*(str(ddl.compile(dialect=database.dialect())) for ddl in (ours, expected)))

    def test_insert_from_select_is_rejected(self):
        photo, _ = define(self.client(self.cluster.urls).sequence(self.new_sequence()))
        session = self.session(f"postgresql+psycopg:{self.server}", photo)
        copies = [sa.insert(into).from_select(["title"], sa.select(photo.title)) for into in (photo, photo.__table__)]
        in_ctes = [sa.select(copy.returning(photo.id).cte()) for copy in copies]
        copy = copies[0]
        wrapped = [sa.select(photo).from_statement(copy.returning(photo)), sa.lambda_stmt(lambda: copy)]

        for statement in (*copies, *in_ctes, *wrapped):
            with self.assertRaisesRegex(sa.exc.StatementError, "would give every row the same id"):
                session.execute(statement)

    def test_client_error_is_the_cause_of_a_statement_error(self):
        photo, _ = define(self.client(self.cluster.urls).sequence("missing"))

        with self.assertRaises(sa.exc.StatementError) as raised:
            self.session("sqlite://", photo).execute(sa.insert(photo))

        self.assertEqual(raised.exception.orig.code, "unknown_sequence")

    def test_function_can_switch_to_a_fake_cluster(self):
        current = {}
        photo, _ = define(lambda: current["client"].sequence("photos"))
        session = self.session("sqlite://", photo)

        for start in (1000, 2000):
            with FakeCluster().client() as current["client"]:
                current["client"].create_sequence("photos", start=start)
                self.assertEqual(session.scalar(sa.insert(photo).returning(photo.id)), start)

    def test_wrong_kind_of_sequence_is_rejected(self):
        self.assertRaisesRegex(TypeError, "needs a sequence, .* but got str", id_default, "photos")
        for sequence, text in [
            (FakeCluster().async_client().sequence("photos"), "the engine is not async"),
            (lambda: 7, "needs a sequence, .* but got int"),
        ]:
            photo, _ = define(sequence)
            with self.assertRaisesRegex(sa.exc.StatementError, text):
                self.session("sqlite://", photo).execute(sa.insert(photo))
