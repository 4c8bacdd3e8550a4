"""`highwater.sqlalchemy` with a real node, and with sync and async engines for SQLite and PostgreSQL."""

import asyncio
import itertools

import highwater
import highwater.aio
import sqlalchemy as sa
from alembic import command
from alembic.config import Config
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
ALEMBIC_ENV = """
from alembic import context

context.configure(**context.config.attributes)
context.run_migrations()
"""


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


def define_change(sequence, **options):
    """Returns a new model whose `number` is not a key, and takes an id on each insert and update."""
    default = id_default(sequence)

    class Base(DeclarativeBase):
        pass

    class Change(Base):
        __tablename__ = "change"
        key = mapped_column(sa.Integer, primary_key=True)
        number = mapped_column(sa.BigInteger, insert_default=default, onupdate=default, **options)
        kind = mapped_column(sa.String(20))
        title = mapped_column(sa.String(20))

    return Change


class Defaults(Case):
    names = (f"photos-{number}" for number in itertools.count())

    @classmethod
    def setUpClass(cls):
        scope = class_scope(cls)
        cls.cluster = Cluster(scope, size=1)
        cls.postgres = Postgres(scope)
        cls.server = f"//postgres@/postgres?host={cls.postgres.host}&port=5432"
        cls.urls = ("sqlite://", f"postgresql+psycopg:{cls.server}")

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

    def fake_sequence(self):
        client = FakeCluster().client(deadline=PATIENCE)
        self.addCleanup(client.close)
        client.create_sequence("changes")
        return client.sequence("changes")

    def on_each_engine(self, check, databases=("sqlite", "postgresql")):
        """Calls `check` with a session and a new model from `define_change`, and rolls back."""

        def run(session):
            change = define_change(self.fake_sequence())
            change.metadata.create_all(session.connection())
            check(session, change)

        async def run_async(url):
            engine = create_async_engine(url, poolclass=sa.NullPool)
            async with AsyncSession(engine) as session:
                await session.run_sync(run)

        for url in self.urls:
            if url.startswith(databases):
                with self.subTest(url), Session(sa.create_engine(url, poolclass=sa.NullPool)) as session:
                    run(session)
        with self.subTest("asyncpg"):
            asyncio.run(run_async(f"postgresql+asyncpg:{self.server}"))

    def assert_rejected(self, session, *statement):
        with self.assertRaisesRegex(sa.exc.StatementError, "would give every row the same id"):
            session.execute(*statement)

    def assert_each_insert_takes_one_id_per_row(self, session, photo, comment):
        table = photo.__table__
        rows = [{"title": "bulk"}] * 40
        parent = photo()
        child = comment(photo=parent)
        added = [photo() for _ in range(40)]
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

    def test_max_age_of_zero_orders_rows_with_other_leases(self):
        def check(session, change):
            client = self.enterContext(FakeCluster().client(deadline=PATIENCE))
            client.create_sequence("changes")
            table = define_change(client.sequence("changes", max_age=0)).__table__
            for _ in range(3):
                session.execute(table.insert())
                client.lease("changes")
            self.assertEqual(session.scalars(sa.select(change.number).order_by(change.key)).all(), [1, 3, 5])

        self.on_each_engine(check, databases="sqlite")

    def test_sync_engines(self):
        for url in self.urls:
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
            self.assert_rejected(session, statement)

    def test_alembic_migration_adds_no_counter(self):
        for url in self.urls:
            with self.subTest(url), sa.create_engine(url, poolclass=sa.NullPool).connect() as connection:
                connection.begin()  # never committed
                photo, _ = define(self.fake_sequence())
                photo.metadata.remove(photo.metadata.tables["comment"])
                other = sa.Table("other", photo.metadata, sa.Column("id", sa.Integer, primary_key=True))
                scripts = self.directory() / "scripts"
                attributes = {"connection": connection, "target_metadata": photo.metadata}
                config = Config(scripts.with_name("alembic.ini"), attributes=attributes)
                command.init(config, str(scripts))
                (scripts / "env.py").write_text(ALEMBIC_ENV)

                command.revision(config, autogenerate=True)
                command.upgrade(config, "head")
                command.check(config)

                for table in (photo.__table__, other):
                    self.assertEqual(connection.execute(table.insert()).inserted_primary_key, (1,))
                with self.assertRaisesRegex(sa.exc.IntegrityError, "(?i)not.null"):
                    connection.exec_driver_sql("INSERT INTO photo (title) VALUES ('without the model')")

    def test_update_of_several_rows_is_rejected(self):
        def check(session, change):
            table = change.__table__
            kind = sa.bindparam("wanted")
            session.execute(table.insert(), [{"kind": "one"}, {"kind": "two"}, {"kind": "two"}])
            update = table.update().values(title="new")
            alias = table.alias()

            self.assert_rejected(session, update)
            self.assert_rejected(session, update.where(table.c.key.in_([1, 2])).returning(table.c.key))
            self.assert_rejected(session, update.where((table.c.key == 1) | (table.c.key == 2)))
            self.assert_rejected(session, update.where(table.c.key == alias.c.key, alias.c.kind == "two"))
            self.assert_rejected(session, update.where(table.c.kind == kind), [{"wanted": "no"}, {"wanted": "two"}])
            for target in (table, change):
                # The second execution uses the cached statement of the first.
                session.execute(sa.update(target).where(change.kind == "no").values(title="new"))
                self.assert_rejected(session, sa.update(target).where(change.kind == "two").values(title="new"))
            if session.bind.name == "postgresql":
                self.assert_rejected(session, sa.select(update.returning(table.c.key).cte()))
            self.assertEqual(session.scalars(sa.select(change.number).order_by(change.key)).all(), [1, 2, 3])

        self.on_each_engine(check)

    def test_update_of_one_row_takes_an_id(self):
        def check(session, change):
            table = change.__table__
            alias = change.__table__.alias()
            session.execute(table.insert(), [{"kind": "one"}, {"kind": "two"}, {"kind": "two"}])
            update = table.update().values(title="new")
            first = sa.select(sa.func.min(alias.c.key)).scalar_subquery()
            statements = [
                (update.where(table.c.kind == "one"),),
                (update.where(sa.text("kind = :wanted")), {"wanted": "one"}),
                (update.where(table.c.key.in_([1, 9])),),
                (update.where(table.c.key == first),),
                (update.where(table.c.key < alias.c.key, table.c.kind == "one"),),
                (sa.update(change).where(change.kind == "one").values(title="new"),),
                (sa.update(change), [{"key": 1, "title": "new"}]),
            ]

            for number, statement in enumerate(statements, 4):
                session.execute(*statement)
                self.assertEqual(session.scalars(sa.select(change.number).order_by(change.key)).all(), [number, 2, 3])

        self.on_each_engine(check)

    def test_update_needs_no_query_if_a_unique_key_protects_it(self):
        for options in ({}, {"unique": True}):
            change = define_change(self.fake_sequence(), **options)
            executed = []
            session = self.session("sqlite://", change)
            rows = [change(kind="one"), change(kind="two")]
            session.add_all(rows)
            session.flush()
            record = lambda _connection, _cursor, sql, *_, into=executed: into.append(sql.split()[0])  # noqa: E731
            sa.event.listen(session.connection(), "before_cursor_execute", record)

            if options:
                self.assertRaises(sa.exc.IntegrityError, session.execute, sa.update(change).values(title="new"))
            else:
                rows[0].title = rows[1].title = "new"
                session.flush()

            self.assertEqual(executed, ["UPDATE"])

    def test_role_that_cannot_read_updates_one_row_but_not_several(self):
        def check(session, change):
            table = change.__table__
            session.execute(table.insert())
            for sql in ("CREATE ROLE writer", "GRANT INSERT, UPDATE ON change TO writer", "SET ROLE writer"):
                session.execute(sa.text(sql))

            self.assertEqual(session.execute(table.update().values(title="new")).rowcount, 1)

            session.execute(table.insert().inline().values(key=2))
            self.assert_rejected(session, table.update().values(title="new"))
            self.assertRaises(sa.exc.PendingRollbackError, session.commit)

        self.on_each_engine(check, "postgresql")

    def committed_change(self, **options):
        """Returns a PostgreSQL engine, and a committed table from `define_change` that has 1 row."""
        engine = sa.create_engine(self.urls[1], poolclass=sa.NullPool, **options)
        table = define_change(self.fake_sequence()).__table__
        table.create(engine)
        self.addCleanup(table.drop, engine)
        with engine.begin() as connection:
            connection.execute(table.insert())
        return engine, table

    def test_update_that_meets_a_concurrent_insert_is_rolled_back(self):
        engine, table = self.committed_change()

        def insert_before_update(_connection, _cursor, sql, *_):
            if sql.startswith("UPDATE"):
                with engine.begin() as other:
                    other.execute(table.insert())

        with engine.connect() as connection:
            sa.event.listen(connection, "before_cursor_execute", insert_before_update)
            self.assert_rejected(connection, table.update().values(title="new"))
            self.assertRaises(sa.exc.PendingRollbackError, connection.commit)
        with engine.connect() as connection:
            self.assertEqual(connection.scalars(sa.select(table.c.number).order_by(table.c.key)).all(), [1, 3])

    def test_autocommit_update_runs_only_after_its_rows_were_counted(self):
        engine, table = self.committed_change(connect_args={"autocommit": True})
        with engine.connect() as connection:
            connection.execute(table.update().values(title="new"))
            connection.execute(table.insert())
            connection.exec_driver_sql("SET ROLE pg_write_all_data")

            with self.assertRaisesRegex(sa.exc.StatementError, "permission denied"):
                connection.execute(table.update().values(title="new"))

            connection.exec_driver_sql("RESET ROLE")
            self.assertEqual(connection.scalars(sa.select(table.c.number).order_by(table.c.key)).all(), [2, 3])

    def test_update_counts_the_rows_of_the_translated_schema(self):
        def check(session, change):
            table = change.__table__
            tenant = {"schema_translate_map": {None: "tenant"}}
            session.execute(table.insert(), [{"kind": "one"}, {"kind": "two"}])
            session.execute(sa.schema.CreateSchema("tenant"))
            session.execute(sa.schema.CreateTable(table), execution_options=tenant)
            session.execute(table.insert(), execution_options=tenant)

            self.assertEqual(session.execute(table.update().values(title="new"), execution_options=tenant).rowcount, 1)

        self.on_each_engine(check, "postgresql")

    def test_insert_is_rejected_only_if_a_function_returns_several_rows(self):
        def check(session, change):
            def unnest(*titles):
                return sa.func.unnest(sa.literal(list(titles), sa.ARRAY(sa.Text)))

            session.execute(sa.text("CREATE SEQUENCE calls"))
            for target in (change, change.__table__):
                insert = sa.insert(target)
                session.execute(insert.values(title=unnest("one")))
                session.execute(insert.values(title=sa.func.nextval("calls"), kind=sa.text("DEFAULT")))
                self.assert_rejected(session, insert.values(title=unnest("a", "b")))
                self.assert_rejected(session, insert.values([{"title": sa.func.upper(unnest("a", "b"))}]))
                self.assert_rejected(session, insert.values(title=sa.text("generate_series(1, 2)")))

            rows = session.execute(sa.select(change.number, change.title).order_by(change.key)).all()
            self.assertEqual(rows, [(1, "one"), (2, "1"), (3, "one"), (4, "2")])

        self.on_each_engine(check, "postgresql")

    def test_data_modifying_cte_runs_once(self):
        def check(session, change):
            table = change.__table__
            session.execute(table.insert(), [{"kind": "old"}, {"kind": "kept"}])
            deleted = table.delete().where(table.c.kind == "old").returning(table.c.key).cte()
            update = table.update().where(table.c.key == deleted.c.key + 1).values(title="new")
            updated = update.returning(table.c.key).cte()

            session.execute(sa.select(deleted.join(updated, sa.true())))

            self.assertEqual(session.execute(sa.select(change.number, change.title)).all(), [(3, "new")])

        self.on_each_engine(check, "postgresql")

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
