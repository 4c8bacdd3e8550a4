"""Imports real dumps of a schema whose names and strings have a line break after a semicolon."""

import shlex

from recipe import Shards
from servers import DUMP

TEXT = "'BEGIN;\nINSERT INTO `a` VALUES (1);\n\nEND'"
NAME = "`x;\ny`"
SCHEMA = [
    "ALTER DATABASE blog CHARACTER SET utf8mb4",
    "CREATE TABLE a (id serial, title text) AUTO_INCREMENT=1000 COMMENT '表'",
    # MySQL does not escape the comment of a partition.
    f"""CREATE TABLE b (id serial, {NAME} varchar(99) DEFAULT {TEXT} COMMENT {TEXT}, kind enum({TEXT}),
        computed text AS (concat({NAME}, {TEXT})), KEY {NAME} ({NAME}) COMMENT {TEXT},
        CONSTRAINT `c;\nd` CHECK ({NAME} <> ';\n')) AUTO_INCREMENT=2000 COMMENT {TEXT}
        PARTITION BY RANGE (id) (PARTITION `p;\nq` VALUES LESS THAN MAXVALUE COMMENT 'x;\ny')""",
    f"CREATE VIEW b_unnamed AS SELECT concat({TEXT}, id) FROM a",
    f"CREATE VIEW b_joined AS SELECT group_concat(title SEPARATOR {TEXT}) AS `表` FROM a AS {NAME}",
    "CREATE TABLE c (id serial, title text) AUTO_INCREMENT=3000 COMMENT '表'",
    f"CREATE TABLE {NAME} AS SELECT concat({TEXT}, '')",
    f"CREATE PROCEDURE {NAME}() SELECT {TEXT}",
    f"CREATE TRIGGER {NAME} BEFORE DELETE ON a FOR EACH ROW DO {TEXT}",
    f"CREATE EVENT {NAME} ON SCHEDULE EVERY 1 DAY DISABLE COMMENT {TEXT} DO DO {TEXT}",
    f"INSERT INTO a (title) VALUES ('表'), ({TEXT})",
    "INSERT INTO b () VALUES ()",
    """INSERT INTO c (title) VALUES ("it's")""",
]
HINTED = "--default-character-set=utf8mb4 --hex-blob --result-file=dump.sql"


class LineBreaks(Shards):
    def setUp(self) -> None:
        super().setUp()
        self.create_database(self.shards[0], "blog", SCHEMA)
        self.dump = shlex.join([DUMP, "--no-defaults", "--user=root", f"--socket={self.shards[0].socket}"])

    def test_intact_dump_is_imported(self) -> None:
        for options in ("", "--routines --events --add-drop-trigger", "--compact --complete-insert"):
            with self.subTest(options):
                preview = self.shell(f"{self.dump} {HINTED} {options} blog && highwater sequence import --dry-run dump.sql")

                for name, mark in (("a", 1001), ("b", 2000), ("c", 3000)):
                    self.assertIn(f"would create {name} with mark {mark}\n", preview)

    def test_dump_with_a_hidden_quote_is_rejected(self) -> None:
        # After a conversion, as by Windows PowerShell, the last byte of a character swallows the quote.
        for command in (
            f"{self.dump} --compact --default-character-set=cp932 blog",
            f"""{self.dump} --no-data blog | sed "s/表'/?/g" """,
            f"{self.dump} blog | sed 's/表`/?/g'",
        ):
            with self.subTest(command):
                self.assert_fails(f"{command} | highwater sequence import -", HINTED)
