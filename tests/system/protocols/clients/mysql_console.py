"""Runs each input line with PyMySQL and prints its result on one line.

Arguments: SOCKET, or HOST PORT [CA_FILE TOKEN].
"""

import sys

import pymysql
from pymysql.constants import CLIENT, FIELD_TYPE


def connect(arguments: list[str]) -> pymysql.Connection:
    common = {"user": "root", "autocommit": True, "client_flag": CLIENT.MULTI_STATEMENTS}
    if len(arguments) == 1:
        return pymysql.connect(unix_socket=arguments[0], **common)
    host, port, *secure = arguments
    if secure:
        common.update(ssl_ca=secure[0], ssl_verify_cert=True, password=secure[1])
    return pymysql.connect(host=host, port=int(port), **common)


def describe(cursor: pymysql.cursors.Cursor) -> str:
    if cursor.description is None:
        in_transaction = " in transaction" if cursor.connection.server_status & 1 else ""
        return f"{cursor.rowcount} rows, id {cursor.lastrowid}{in_transaction}"
    columns = [name + (" bigint" if kind == FIELD_TYPE.LONGLONG else "") for name, kind, *_ in cursor.description]
    return f"{', '.join(columns)}: {[list(row) for row in cursor.fetchall()]}"


cursor = connect(sys.argv[1:]).cursor()
for line in sys.stdin:
    results = []
    try:
        cursor.execute(line.strip())
        results.append(describe(cursor))
        while cursor.nextset():
            results.append(describe(cursor))
    except pymysql.Error as error:
        results.append(f"error {error.args[0]}")
    print("; ".join(results), flush=True)
