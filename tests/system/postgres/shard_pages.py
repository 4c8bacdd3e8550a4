"""The text of the pages about shards."""

from pages import block
from tools import ROOT

GUIDE = (ROOT / "docs/guide/shards.md").read_text()
REFERENCE = (ROOT / "docs/reference/shards.md").read_text()
RUNBOOKS = (ROOT / "docs/operate/shards.md").read_text()
RENUMBERING_SQL = block(RUNBOOKS, "Keys that already collide")
RENUMBERING_COMMANDS = block(RUNBOOKS, "Keys that already collide", "sh")
# Gives a key a local sequence by hand, for the mark 2000000 and the first of 2 shards.
LOCAL_SEQUENCE = """
    CREATE SEQUENCE photos_id_seq START 2000001 INCREMENT 2 OWNED BY photos.id;
    GRANT USAGE ON SEQUENCE photos_id_seq TO app;
    ALTER TABLE photos ALTER id SET DEFAULT nextval('photos_id_seq')"""
