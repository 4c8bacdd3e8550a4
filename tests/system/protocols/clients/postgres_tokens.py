"""Checks a token that may lease only from `photos`.

The arguments are the URL with that token, the admin token, a token with a request quota, and a
command that revokes the first token.
"""

import subprocess
import sys

import psycopg

url, admin_token, limited_token, *revoke = sys.argv[1:]


def sqlstate(connection: psycopg.Connection, sql: str) -> str:
    try:
        connection.execute(sql)
        return "00000"
    except psycopg.Error as error:
        return error.sqlstate


def assert_login_fails(reason: str, **options: str) -> None:
    try:
        psycopg.connect(url, **options)
        raise AssertionError("the login succeeded")
    except psycopg.OperationalError as error:
        assert reason in str(error), error


assert_login_fails("unauthenticated", password="wrong")
assert_login_fails("requires TLS", sslmode="disable")

app = psycopg.connect(url, autocommit=True)
assert sqlstate(app, "CREATE SEQUENCE IF NOT EXISTS photos") == "00000"
assert sqlstate(app, "SELECT nextval('photos')") == "00000"
for denied in ["SELECT nextval('other')", "SELECT setval('photos', 9)", "DROP SEQUENCE photos"]:
    assert sqlstate(app, denied) == "42501", denied

admin = psycopg.connect(url, password=admin_token)
assert admin.execute("SELECT setval(%s, %s, %s)", ["photos", 9, False]).fetchone() == (9,)
assert app.execute("SELECT nextval('photos')").fetchone() == (9,)

limited = psycopg.connect(url, password=limited_token)
assert any(sqlstate(limited, "SELECT 1") == "53400" for _ in range(1000))
limited.rollback()

statements = ["SELECT nextval('photos')", "SELECT 1", "BEGIN"]
connections = [psycopg.connect(url, autocommit=True) for _ in statements]
subprocess.run(revoke, check=True, stdout=subprocess.DEVNULL)
for connection, statement in zip(connections, statements):
    assert sqlstate(connection, statement) == "28P01", statement
    assert connection.closed
print("ok")
