"""The injected bugs of a shard's buffer. Each removes one rule from clients/postgres/highwater.sql.

A bug is a list of exact substitutions, so no bug is in the script. A test fails if its text has changed.
"""

from interleaving import DESCENDING, DISCARDED, EXHAUSTED, OVERFLOW, REPEATED, STOPPED, UNGRANTED, WAITING, WASTED


class Bug:
    def __init__(self, harm, *edits):
        self.harm = harm
        self.edits = list(edits)


def remove(text, before=""):
    """Returns the edit that removes a text. If it occurs in several places, `before` is the text that follows it."""
    return (text + before, before)


def move(text, after):
    return [remove(text), (after, after + text)]


LOCK = "PERFORM highwater.lock_buffer(sequence_name);\n"
READ = "    b := highwater.read_buffer(sequence_name);\n"
FINGERPRINT = "fingerprint CONSTANT bigint := highwater.fingerprint_at(location);"
DRAW = "highwater.draw(ticket, increment, last_id, stamp, fingerprint)"
CLEAR_TICKET = "PERFORM highwater.store(sequence_name, 'ticket', 0);"
WRITE_COUNTER = "PERFORM highwater.store(sequence_name, 'counter', last_id - ids * increment);"
WRITE_LAST = "PERFORM highwater.store(sequence_name, 'last', -last_id);"
WRITE_TICKET = "PERFORM highwater.store(sequence_name, 'ticket', highwater.seal(fingerprint, last_id, increment) - ids);"
CLEAR_SPARE = "PERFORM highwater.store(sequence_name, 'spare_last', -1);\n"
START_SPARE = "CALL highwater.start_range(sequence_name, b.highest_id, b.spare_ids - 1, b.increment);"
SPARE_SIZE = "((granted.size - 1) * granted.increment / b.increment + 1));"
SEAL = "hashint8extended(id, hashint8extended(increment, fingerprint))"
PATH = "hashtextextended(pg_relation_filepath(ticket)"
REQUIRE_RUNNING = "PERFORM highwater.require_running(sequence_name);\n"
STAMP_KEY = "highwater.fingerprint_of(highwater.register(sequence_name, 'ticket'))"

# The lock

CALLER_LOCKS = Bug(WAITING, ("RETURN highwater.redeem(", LOCK + "RETURN highwater.redeem("))
REVIEW_UNLOCKED = Bug(REPEATED, remove(LOCK, before=READ + "    IF NOT b.is_own"))
STORE_UNLOCKED = Bug(DISCARDED, remove(LOCK, before=READ + "    IF granted.first_id"))
HASTEN_UNLOCKED = Bug(DISCARDED, remove(LOCK, before=READ + "    IF b.is_own"))
DISCARD_UNLOCKED = Bug(DISCARDED, remove("PERFORM highwater.lock_buffer(name);"))
DISCARDS_IGNORED = Bug(DISCARDED, remove(" AND (b).discards = (earlier).discards"))

# Concurrent callers

TICKET_NOT_ATOMIC = Bug(REPEATED, ("THEN nextval(ticket) #", "THEN setval(ticket, pg_sequence_last_value(ticket) + 1) #"))
REVIEW_TRUSTS_TICKET = Bug(UNGRANTED, ("IF ids_after BETWEEN 0 AND highwater.range_ids_max() THEN", "IF true THEN"))
LAST_READ_AFTER_TICKET = Bug(
    REPEATED,
    (
        f"ids_after CONSTANT bigint := {DRAW};\nBEGIN",
        f"""drawn CONSTANT bigint := {DRAW} # highwater.seal(fingerprint, last_id, increment);
            ids_after bigint;
        BEGIN
            last_id := -highwater.load(sequence_name, 'last');
            ids_after := drawn # highwater.seal(fingerprint, last_id, increment);""",
    ),
)
COUNTER_ADVANCED_BEFORE_TICKET = Bug(
    REPEATED,
    (FINGERPRINT, FINGERPRINT + "counted CONSTANT bigint := nextval(counter);"),
    ("WHEN nextval(counter) = last_id", "WHEN currval(counter) = last_id"),
)
LATER_TICKET_KEPT = Bug(REPEATED, remove("WHEN currval(counter) > last_id THEN highwater.take_slowly(sequence_name)"))
TICKET_NOT_CLEARED = Bug(UNGRANTED, remove(CLEAR_TICKET))
TICKET_NOT_CLEARED_AND_LAST_FIRST = Bug(UNGRANTED, remove(CLEAR_TICKET), *move(WRITE_COUNTER, after=WRITE_LAST))
COUNTER_WRITTEN_AFTER_TICKET = Bug(REPEATED, *move(WRITE_COUNTER, after=WRITE_TICKET))
LATE_LEASE_STORED = Bug(DESCENDING, remove(" AND (b).highest_id = (earlier).highest_id"))
LOWER_LEASE_STORED = Bug(REPEATED, ("IF granted.first_id <= earlier.highest_id THEN", "IF false THEN"))

# Lost grants

LAST_FORGOTTEN = Bug(REPEATED, ("CASE WHEN last_id > 1 THEN last_id ELSE -1 END", "-1"))
LAST_READ_AFTER_LEASE = Bug(STOPPED, ("IF granted.first_id <= earlier.highest_id", "IF granted.first_id <= b.highest_id"))
STOP_NOT_STORED = Bug(UNGRANTED, ("-greatest(abs(highwater.load(sequence_name, 'spare_first')), 2)", "0"))
STOP_IGNORED_AFTER_LEASE = Bug(UNGRANTED, remove(REQUIRE_RUNNING, before="    IF granted.size > 1"))
STOP_IGNORES_DISCARD = Bug(
    STOPPED, ("IF coalesce(pg_sequence_last_value('highwater.discards'), 0) = earlier.discards THEN", "IF true THEN")
)
STOP_DROPS_SPARE = Bug(
    WASTED, (":= abs(highwater.load(sequence_name, 'spare_first'));", ":= highwater.load(sequence_name, 'spare_first');")
)

# Cancellation

SPARE_REMOVED_LATE = Bug(
    REPEATED,
    remove(CLEAR_SPARE, before="        PERFORM highwater.store(sequence_name, 'origin', id -"),
    (START_SPARE, START_SPARE + CLEAR_SPARE),
)
REPLACED_SPARE_KEPT = Bug(UNGRANTED, remove(CLEAR_SPARE, before="        IF b.max_age_ms IS NOT NULL THEN"))
LAST_WRITTEN_AFTER_SEAL = Bug(REPEATED, *move(WRITE_LAST, after=WRITE_TICKET))
SPARE_WRITTEN_AFTER_SEAL = Bug(
    REPEATED, *move("PERFORM highwater.store(sequence_name, 'spare_first', granted.first_id);", after=SPARE_SIZE)
)
STAMP_WRITTEN_BEFORE_RESET = Bug(
    DISCARDED,
    *move(
        "PERFORM highwater.store(sequence_name, 'ticket', 0), highwater.store(sequence_name, 'spare_last', -1);",
        after="highwater.clock_ms() + coalesce(b.max_age_ms, highwater.review_period_ms()));",
    ),
)

# Copies and restores

FINGERPRINT_WITHOUT_DATABASE = Bug(REPEATED, (PATH, "hashtextextended(pg_relation_filenode(ticket)::text"))
FINGERPRINT_WITHOUT_START = Bug(REPEATED, ("interval_hash_extended(pg_postmaster_start_time() - '2000-01-01Z', 0)", "0"))
FINGERPRINT_WITHOUT_STATISTICS = Bug(REPEATED, ("pg_stat_get_bgwriter_stat_reset_time()", "pg_postmaster_start_time()"))
STATISTICS_CACHED = Bug(WASTED, remove("PERFORM pg_stat_clear_snapshot();"))
SEAL_WITHOUT_FINGERPRINT = Bug(REPEATED, (SEAL, "hashint8extended(id, increment)"))
SEAL_WITHOUT_ID = Bug(UNGRANTED, (SEAL, "hashint8extended(increment, fingerprint)"))
STAMP_WITHOUT_FINGERPRINT = Bug(
    DISCARDED,
    (f"'stamp') # {STAMP_KEY};", "'stamp');"),
    (f"\n    # {STAMP_KEY});", ");"),
    ("is_before_review(stamp # fingerprint)", "is_before_review(stamp)"),
)
COUNTER_SUPPLIES_ID = Bug(
    REPEATED,
    ("return_slowly(sequence_name, last_id - ids_after * increment,", "return_slowly(sequence_name, currval(counter),"),
)
REGISTER_READ_TWICE = Bug(
    UNGRANTED, ("b.highest_id := spare_first +", "b.highest_id := highwater.load(sequence_name, 'spare_first') +")
)

# Scripts that adjust every sequence

FINGERPRINT_WITHOUT_FILE = Bug(REPEATED, (PATH, "hashtextextended((current_database() || ticket::oid)"))
SEAL_WITHOUT_INCREMENT = Bug(UNGRANTED, (SEAL, "hashint8extended(id, fingerprint)"))
SIZE_ADDED_TO_SEAL = Bug(
    UNGRANTED,
    (f"- {SPARE_SIZE}", f"+ {SPARE_SIZE}"),
    ("IF ids BETWEEN 1 AND", "ids := -ids; IF ids BETWEEN 1 AND"),
)
SEAL_POSITIVE = Bug(EXHAUSTED, ("RETURN -9223372032559808513 |", "RETURN 4294967295 |"))
STAMP_LARGE = Bug(EXHAUSTED, ("RETURN 4611686018427387903 &", "RETURN 9223372036854775807 &"))

# Upgrades

LAST_POSITIVE = Bug(
    REPEATED,
    ("'last', -last_id)", "'last', last_id)"),
    (":= -highwater.load(sequence_name, 'last')", ":= highwater.load(sequence_name, 'last')"),
    ("-pg_sequence_last_value(highwater.planned_register", "pg_sequence_last_value(highwater.planned_register"),
)
SPARE_FIRST_OFFSET = Bug(
    UNGRANTED,
    ("'spare_first', granted.first_id)", "'spare_first', granted.first_id - 1)"),
    ("highwater.load(sequence_name, 'spare_first'));", "highwater.load(sequence_name, 'spare_first')) + 1;"),
)
STAMP_NEGATIVE = Bug(OVERFLOW, remove("4611686018427387903 & "))
