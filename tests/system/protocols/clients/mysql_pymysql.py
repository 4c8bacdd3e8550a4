"""Takes ids with PyMySQL, directly and under SQLAlchemy. Arguments: HOST PORT [CA_FILE TOKEN]."""

import sys

import pymysql
import sqlalchemy

host, port, *secure = sys.argv[1:]
verify = {"ssl_verify_cert": True, "ssl_verify_identity": True}
tls = {"ssl_ca": secure[0], **verify} if secure else {}
token = secure[1] if secure else "unused"

with pymysql.connect(host=host, port=int(port), user="app", password=token, **tls) as connection:
    cursor = connection.cursor()
    cursor.execute("REPLACE INTO Tickets64 (stub) VALUES (%s)", ["a"])
    ids = [cursor.lastrowid]
    connection.rollback()
    cursor.execute("SELECT LAST_INSERT_ID()")
    ids += cursor.fetchone()
    cursor.execute("UPDATE Tickets64 SET id = LAST_INSERT_ID(id + %s)", [10])
    ids += [cursor.lastrowid]
    cursor.execute("SELECT NEXTVAL(Tickets64)")
    ids += cursor.fetchone()
    connection.commit()
    try:
        cursor.execute("REPLACE INTO missing (stub) VALUES ('a')")
    except pymysql.ProgrammingError as error:
        print(*ids, error.args[0])

url = f"mysql+pymysql://app:{token}@{host}:{port}/tickets"
engine = sqlalchemy.create_engine(url, connect_args=tls, pool_pre_ping=True)
tickets = sqlalchemy.Table(
    "Tickets64",
    sqlalchemy.MetaData(),
    sqlalchemy.Column("id", sqlalchemy.BigInteger, primary_key=True),
    sqlalchemy.Column("stub", sqlalchemy.CHAR(1)),
)
with engine.begin() as session:
    ids = [session.execute(tickets.insert().values(stub="a")).inserted_primary_key[0]]
    ids += [session.scalar(sqlalchemy.select(sqlalchemy.func.last_insert_id()))]
with engine.begin() as session, session.begin_nested():
    block = sqlalchemy.text("UPDATE Tickets64 SET id = LAST_INSERT_ID(id + :count)")
    ids += [session.execute(block, {"count": 10}).lastrowid]
    ids += [session.scalar(sqlalchemy.text("SELECT NEXTVAL(Tickets64)"))]
    try:
        session.execute(sqlalchemy.text("REPLACE INTO missing (stub) VALUES ('a')"))
    except sqlalchemy.exc.ProgrammingError as error:
        print(*ids, error.orig.args[0])
