"""The text of the pages about shards."""

import re

from pages import block, section, span
from tools import ROOT

GUIDE = (ROOT / "docs/guide/shards.md").read_text()
REFERENCE = (ROOT / "docs/reference/shards.md").read_text()
RUNBOOKS = (ROOT / "docs/operate/shards.md").read_text()
# Each of these runbooks has a script, and then the UPDATE for a table with two referring columns.
SQL_BLOCK = re.compile(r"```sql\n(.*?)```", re.S)
RENUMBERING_SQL, RENUMBERING_OF_TWO_COLUMNS = SQL_BLOCK.findall(section(RUNBOOKS, "Keys that already collide"))
REPAIR_SQL, REPAIR_OF_TWO_COLUMNS = SQL_BLOCK.findall(section(RUNBOOKS, "Repair a lookup table"))
RENUMBERING_COMMANDS = block(RUNBOOKS, "Keys that already collide", "sh")
# Gives a key a local sequence by hand, for the mark 2000000 and the first of 2 shards.
LOCAL_SEQUENCE = """
    CREATE SEQUENCE photos_id_seq START 2000001 INCREMENT 2 OWNED BY photos.id;
    GRANT USAGE ON SEQUENCE photos_id_seq TO app;
    ALTER TABLE photos ALTER id SET DEFAULT nextval('photos_id_seq')"""


def edited(text, old, new):
    """Replaces a passage, which must occur exactly once."""
    assert text.count(old) == 1, f"{old} occurs {text.count(old)} times in {text}"
    return text.replace(old, new)


def with_referring_update(script, update):
    """Replaces the UPDATE of the table that refers to the key."""
    return edited(script, re.search(r"AS \((UPDATE .*)\)\n", script)[1], update)


def with_generated_statements(script, table="photos"):
    """Adds the two statements that a GENERATED ALWAYS key needs."""
    unlock, lock = (
        span(RUNBOOKS, f"ALTER TABLE photos ALTER id SET GENERATED {kind}").replace("photos", table)
        for kind in ("BY DEFAULT", "ALWAYS")
    )
    return edited(edited(script, "BEGIN;", f"BEGIN; {unlock}"), "COMMIT;", f"{lock} COMMIT;")


def renumbering_of_all_columns():
    """Returns the script for a schema in which likes.thumbnail_id and photos.original_id also refer to the key."""
    own_update = RENUMBERING_OF_TWO_COLUMNS.replace("likes", "photos").replace("photo_id", "id")
    script = with_referring_update(RENUMBERING_SQL, RENUMBERING_OF_TWO_COLUMNS)
    return edited(script, re.search("UPDATE photos [^;]*", script)[0], own_update.replace("thumbnail_id", "original_id"))
