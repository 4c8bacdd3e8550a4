"""Leases from the new sequence `photos` with psycopg 3 and 2. The argument is the URL."""

import sys

import psycopg
import psycopg2
import psycopg2.errors

SERIES = "SELECT nextval(%s) FROM generate_series(1, %s)"


def version_3(url: str) -> None:
    with psycopg.connect(url) as connection:
        # psycopg prepares a statement after its fifth execution.
        for expected in range(1, 9):
            assert connection.execute("SELECT nextval(%s)", ["photos"]).fetchone() == (expected,)
        assert connection.execute(SERIES, ["photos", 2], binary=True).fetchall() == [(9,), (10,)]
        connection.rollback()
        assert connection.execute("SELECT currval('photos'), lastval()").fetchone() == (10, 10)
        try:
            with connection.transaction():
                connection.execute("SELECT * FROM photos")
            raise AssertionError("the statement was accepted")
        except psycopg.errors.FeatureNotSupported as error:
            assert "nextval" in str(error) and "not applied" in str(error), error
        with connection.pipeline():
            cursors = [connection.execute("SELECT nextval('photos')") for _ in range(3)]
        assert [cursor.fetchone() for cursor in cursors] == [(11,), (12,), (13,)]
        connection.cancel_safe()
        rows = connection.execute(SERIES, ["photos", 40_000]).fetchall()
        assert rows == [(value,) for value in range(14, 40_014)]


def version_2(url: str) -> None:
    connection = psycopg2.connect(url)
    with connection, connection.cursor() as cursor:
        cursor.execute(SERIES, ["photos", 2])
        assert cursor.fetchall() == [(40_014,), (40_015,)]
    connection.cancel()
    connection.reset()
    try:
        connection.cursor().execute("SELECT lastval()")
        raise AssertionError("the reset kept lastval")
    except psycopg2.errors.ObjectNotInPrerequisiteState:
        connection.close()


version_3(sys.argv[1])
version_2(sys.argv[1])
print("ok")
