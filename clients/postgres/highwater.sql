-- Defines highwater.next_id(name), a column default that takes its ids from Highwater.
--
-- It needs PostgreSQL 15 or later, and a foreign server named highwater. `highwater postgres convert`
-- runs this script and creates that server. See docs/guide/shards.md in Highwater's manual.
--
-- The script is one statement, so it upgrades a database atomically, also during inserts and in the
-- caller's transaction. It has these parts:
--
--   1. Links: requests to a node.
--   2. Ranges of a connection: the ids of a sequence that has no buffer.
--   3. Buffers: the ids that all connections of the database share.
--   4. Refills: the leases for a buffer, and their behavior in an outage.
--   5. The entry points.
--
-- No name may be resolved through the caller's search_path, in which another role could define it.
-- A body that starts with RETURN is resolved when it is created. A PL/pgSQL function sets its own
-- path. That is too slow for those that run for every id, so they qualify each name instead.

DO $script$
DECLARE
    callers_path CONSTANT text := pg_catalog.current_setting('search_path');
    this_release CONSTANT pg_catalog.text := '0.14.2';
    is_converting boolean;
    buffer_name pg_catalog.text;
    new_object pg_catalog.text;
BEGIN
SET LOCAL search_path = pg_catalog, pg_temp;

-- `highwater postgres convert` sets this parameter to its release.
is_converting := coalesce(current_setting('highwater.converting', true), '') <> '';

-- Newer routines also serve the programs of this release, and may rely on each other.
IF to_regproc('highwater.release') IS NOT NULL THEN
    IF string_to_array(highwater.release(), '.')::integer[] > string_to_array(this_release, '.')::integer[] THEN
        IF is_converting THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('release %s has installed the routines '
                'in the schema highwater, and this is %s: upgrade this command', highwater.release(), this_release);
        END IF;
        RAISE NOTICE 'release % has installed the routines in the schema highwater, skipping', highwater.release();
        PERFORM set_config('search_path', callers_path, true);
        RETURN;
    END IF;
END IF;

CREATE EXTENSION IF NOT EXISTS dblink SCHEMA public;
CREATE SCHEMA IF NOT EXISTS highwater;

EXECUTE format('CREATE OR REPLACE FUNCTION highwater.release() RETURNS text RETURN %L', this_release);

-- Makes lastval() return the connection's latest id. The value that it stores has no meaning.
CREATE SEQUENCE IF NOT EXISTS highwater.logged_id MINVALUE 0 CYCLE;

-- Returns its argument, and makes it the result of lastval(). That follows the sequence of the latest
-- nextval, and setval then replaces its value.
CREATE OR REPLACE FUNCTION highwater.as_lastval(id bigint) RETURNS bigint
RETURN CASE WHEN nextval('highwater.logged_id') IS NOT NULL THEN setval('highwater.logged_id', id) END;

-- Returns the Unix time in milliseconds. Unlike a timestamp, its text does not depend on DateStyle.
CREATE OR REPLACE FUNCTION highwater.clock_ms() RETURNS bigint
RETURN (date_part('epoch', clock_timestamp()) * 1000)::bigint;

IF to_regtype('highwater.id_range') IS NULL THEN
    CREATE TYPE highwater.id_range AS (
        first_id bigint,
        increment bigint,
        size bigint,
        used bigint,        -- The number of ids that were returned or skipped.
        lost_calls bigint,  -- The connection's count of rolled-back calls at the last use.
        received_ms bigint  -- The Unix time at which the range arrived.
    );
END IF;

----------------------------------------------------------------------------------------------------
-- 1. Links

-- The dblink extension may be in any schema, including one in which every role can create functions.
EXECUTE format($$
    CREATE OR REPLACE FUNCTION highwater.open_links() RETURNS text[]
    RETURN coalesce(%1$s.dblink_get_connections(), '{}');
    CREATE OR REPLACE FUNCTION highwater.open_link(link text, address text) RETURNS text
    RETURN %1$s.dblink_connect(link, address);
    CREATE OR REPLACE FUNCTION highwater.close_link(link text) RETURNS text
    RETURN CASE WHEN link = ANY (highwater.open_links()) THEN %1$s.dblink_disconnect(link) END;
    -- Returns null, or the reason why the query was not sent.
    CREATE OR REPLACE FUNCTION highwater.send_query(link text, query text) RETURNS text
    RETURN CASE WHEN %1$s.dblink_send_query(link, query) = 0 THEN %1$s.dblink_error_message(link) END;
    CREATE OR REPLACE FUNCTION highwater.is_busy(link text) RETURNS boolean
    RETURN %1$s.dblink_is_busy(link) = 1;
    -- Reads a response with one row per id. dblink accepts the next query only after an empty result.
    CREATE OR REPLACE FUNCTION highwater.read_ids(link text) RETURNS highwater.id_range
    RETURN (SELECT (min(id), (max(id) - min(id)) / greatest(count(*) - 1, 1), count(*), 0, 0,
        highwater.clock_ms())::highwater.id_range FROM %1$s.dblink_get_result(link) AS response (id bigint));
    -- Reads the response to highwater_refill.
    CREATE OR REPLACE FUNCTION highwater.read_range(link text) RETURNS highwater.id_range
    RETURN (SELECT (first_id, increment, size, 0, 0, highwater.clock_ms())::highwater.id_range
        FROM %1$s.dblink_get_result(link) AS response (first_id bigint, increment bigint, size bigint));
    -- Returns the one value of a query. The first argument is a link, a foreign server or an address.
    CREATE OR REPLACE FUNCTION highwater.query_value(target text, query text) RETURNS text
    RETURN (SELECT value FROM %1$s.dblink(target, query) AS response (value text))
$$, (SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'dblink'));

-- Quotes a name, so that the node does not fold it to lower case.
CREATE OR REPLACE FUNCTION highwater.quoted(sequence_name text) RETURNS text
RETURN '"' || replace(sequence_name, '"', '""') || '"';

-- A node responds within 5 seconds, even during an election.
CREATE OR REPLACE FUNCTION highwater.election_ms() RETURNS bigint IMMUTABLE RETURN 5500;
CREATE OR REPLACE FUNCTION highwater.response_timeout_ms() RETURNS bigint IMMUTABLE RETURN 6000;

-- Sends a query over an open link, and waits until its response has arrived.
CREATE OR REPLACE FUNCTION highwater.await_response(link text, query text, timeout_ms bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    deadline_ms CONSTANT bigint := highwater.clock_ms() + timeout_ms;
    -- A poll reads only a part of a large response, so most polls do not sleep.
    polls_per_sleep CONSTANT integer := 16;
    -- This fails if a cancelled statement left its response unread, so no call receives the ids of
    -- another sequence.
    failure CONSTANT text := highwater.send_query(link, query);
    polls integer := 0;
BEGIN
    IF failure IS NOT NULL THEN
        RAISE connection_failure USING MESSAGE = failure;
    END IF;
    -- A blocking call would wait forever for a frozen node, and would ignore statement_timeout.
    WHILE highwater.is_busy(link) LOOP
        IF highwater.clock_ms() > deadline_ms THEN
            -- Only a timeout has this code, which is in the class of connection errors.
            RAISE SQLSTATE '08HW0' USING
                MESSAGE = format('the node did not respond within %s seconds', trim_scale(round(timeout_ms / 1000.0, 1)));
        END IF;
        polls := polls + 1;
        IF polls % polls_per_sleep = 0 THEN
            PERFORM pg_sleep(0.001);
        END IF;
    END LOOP;
END $$;

-- Sends one lease of `size` ids over an open link, and returns the range.
CREATE OR REPLACE FUNCTION highwater.request_range(link text, sequence_name text, size bigint)
RETURNS highwater.id_range
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    granted highwater.id_range;
BEGIN
    PERFORM highwater.await_response(link, format('SELECT nextval(%L) FROM generate_series(1, %s)',
        highwater.quoted(sequence_name), size), highwater.response_timeout_ms());
    granted := highwater.read_ids(link);
    IF granted.size <> size THEN
        RAISE connection_failure USING MESSAGE = format('the response has %s of %s ids', granted.size, size);
    END IF;
    PERFORM highwater.read_ids(link);
    RETURN granted;
END $$;

-- Returns whether fewer ids may fit below max_lease, below max_value or within the token's quota.
CREATE OR REPLACE FUNCTION highwater.is_too_large(code text) RETURNS boolean
RETURN code IN ('22023', '2200H', '53400');

-- Returns whether every node would report this error for the sequence, while other sequences work.
CREATE OR REPLACE FUNCTION highwater.concerns_one_sequence(code text) RETURNS boolean
RETURN left(code, 2) IN ('22', '42', '55') OR code = '53400';

-- Fails unless the current role may lease.
CREATE OR REPLACE FUNCTION highwater.require_usage() RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF NOT has_server_privilege('highwater', 'USAGE') THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('role %I may not lease ids from Highwater', current_user),
            HINT = format('Run GRANT USAGE ON FOREIGN SERVER highwater TO %I;', current_user);
    END IF;
END $$;

-- Raises the error of a failed lease.
CREATE OR REPLACE FUNCTION highwater.fail(sequence_name text, code text, cause text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    RAISE USING
        MESSAGE = format('cannot lease ids of "%s" from Highwater: %s', sequence_name, cause),
        -- A driver would apply these classes to its own connection or transaction.
        ERRCODE = CASE WHEN left(code, 2) IN ('08', '28', '40', '57') THEN '58000' ELSE code END;
END $$;

----------------------------------------------------------------------------------------------------
-- 2. Ranges of a connection
--
-- A buffer needs DDL, which an insert cannot run. For a sequence without one, each connection leases
-- its own ranges and keeps them in configuration parameters. Those exist only in the connection's
-- memory, so no crash, replica or dump can bring a range back.
--
-- A rollback does bring back earlier values of the parameters, and thereby ids that a caller has
-- already seen. The connection therefore counts its calls twice: in a parameter, and with nextval,
-- which is never rolled back. The difference grows by 1 for each call that is rolled back.
--
-- Invariant: before a range supplies an id, it skips one id for each call that was rolled back
-- since its last use.

-- Some releases of PostgreSQL corrupt a new unlogged sequence when a replica is promoted.
CREATE OR REPLACE FUNCTION highwater.is_corrupt(sequence regclass) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_catalog.pg_sequence_last_value(sequence);
    RETURN false;
EXCEPTION WHEN internal_error THEN
    RETURN true;
END $$;

-- Replaces logged_id in this part, which would otherwise write 2 WAL records for every id. A corrupt
-- sequence fails pg_dump, so `highwater postgres convert`, which creates buffers, avoids that risk.
IF is_converting THEN
    CREATE SEQUENCE IF NOT EXISTS highwater.last_id MINVALUE 0 CYCLE;
ELSE
    CREATE UNLOGGED SEQUENCE IF NOT EXISTS highwater.last_id MINVALUE 0 CYCLE;
END IF;

-- Numbers the calls. The cache gives each connection consecutive numbers. The jump at the end of a
-- cache looks like a rollback, which only skips ids.
CREATE SEQUENCE IF NOT EXISTS highwater.calls CACHE 1000000;

-- Replaces a corrupt sequence with a logged one, which the next promotion cannot corrupt. Release 0.6.0
-- also created `calls` as UNLOGGED. Inserts queue behind a waiting DROP, so each attempt is short.
CREATE OR REPLACE PROCEDURE highwater.repair_sequences()
LANGUAGE plpgsql SET search_path FROM CURRENT SET lock_timeout = '100ms' AS $$
DECLARE
    attempts_max CONSTANT integer := 60;
    guard CONSTANT text := coalesce(current_setting('highwater.guard', true), '');
BEGIN
    PERFORM set_config('highwater.guard', 'off', true);
    FOR attempt IN 1..attempts_max LOOP
        BEGIN
            IF highwater.is_corrupt(to_regclass('highwater.calls')) THEN
                DROP SEQUENCE highwater.calls;
                CREATE SEQUENCE highwater.calls CACHE 1000000;
                GRANT USAGE, SELECT ON SEQUENCE highwater.calls TO PUBLIC;
            END IF;
            IF highwater.is_corrupt(to_regclass('highwater.last_id')) THEN
                DROP SEQUENCE highwater.last_id;
                CREATE SEQUENCE highwater.last_id MINVALUE 0 CYCLE;
                GRANT USAGE, SELECT, UPDATE ON SEQUENCE highwater.last_id TO PUBLIC;
            END IF;
            PERFORM set_config('highwater.guard', guard, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(0.5);
        END;
    END LOOP;
    RAISE lock_not_available USING MESSAGE = 'cannot replace a corrupt sequence, because a transaction uses it',
        HINT = 'End the long transactions that have taken an id, and try again.';
END $$;
CALL highwater.repair_sequences();

-- Leases a range of at most `size` ids. A retry leaves at most a gap.
CREATE OR REPLACE FUNCTION highwater.lease_range(sequence_name text, size bigint)
RETURNS highwater.id_range
LANGUAGE plpgsql SET search_path FROM CURRENT SET client_min_messages = warning AS $$
DECLARE
    -- One attempt may find a closed connection, and the next may be in flight when the leader fails.
    attempts_max CONSTANT integer := 3;
    -- PostgreSQL allows a connection about 320 links.
    links_max CONSTANT integer := 100;
    -- The roles that share a user mapping share a link. PUBLIC has the number 0.
    link CONSTANT text := 'highwater_' || (SELECT coalesce(max(umuser), 0) FROM pg_user_mappings
        WHERE srvname = 'highwater' AND umuser = quote_ident(current_user)::regrole);
    failures integer := 0;
    detail text;
BEGIN
    PERFORM highwater.require_usage();
    LOOP
        BEGIN
            IF link <> ALL (highwater.open_links()) THEN
                IF cardinality(highwater.open_links()) >= links_max THEN
                    PERFORM highwater.close_link(other) FROM unnest(highwater.open_links()) AS other
                    WHERE other ~ '^highwater_[0-9]+$' LIMIT 1;
                END IF;
                PERFORM highwater.open_link(link, 'highwater');
            END IF;
            RETURN highwater.request_range(link, sequence_name, size);
        EXCEPTION WHEN OTHERS THEN
            IF size > 1 AND highwater.is_too_large(SQLSTATE) THEN
                PERFORM highwater.read_ids(link);
                size := size / 2;
                CONTINUE;
            END IF;

            -- dblink never reopens a connection, and a new one also gets the current token.
            PERFORM highwater.close_link(link);
            failures := failures + 1;
            CONTINUE WHEN failures < attempts_max;

            GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
            PERFORM highwater.fail(sequence_name, SQLSTATE, concat_ws(': ', SQLERRM, nullif(detail, '')));
        END;
    END LOOP;
END $$;

-- Returns the value of a configuration parameter, or null if it is unset.
CREATE OR REPLACE FUNCTION highwater.parameter(name text) RETURNS text
RETURN nullif(current_setting(name, true), '');

-- Returns the name of the parameter that holds the current role's range. Such a name ignores letter
-- case, and cannot contain every character of a sequence name.
CREATE OR REPLACE FUNCTION highwater.range_parameter(sequence_name text) RETURNS text
RETURN 'highwater.range_' || encode(textsend(current_user || ' ' || sequence_name), 'hex');

-- Returns the size of the range that must replace a connection's range, or null if that has an id.
CREATE OR REPLACE FUNCTION highwater.next_range_size(size bigint, used bigint, skipped bigint, age_ms bigint)
RETURNS bigint
RETURN CASE
    -- The connection has no range, or its count has restarted, or a rollback may have dropped a later
    -- range. A loop of failing transactions must not drop a large range each time.
    WHEN skipped IS NULL OR skipped < 0 OR used + skipped > size THEN 1
    -- A range expires after 1,000 ms. The next is as large as the connection can use in that time.
    WHEN used + skipped = size OR age_ms NOT BETWEEN 0 AND 1000
        THEN least(greatest((used + skipped) * 1000 / greatest(age_ms, 1), 1), 2 * size, 10000)
END;

-- Returns an id from the connection's own range.
CREATE OR REPLACE FUNCTION highwater.take_from_connection(sequence_name text) RETURNS bigint
LANGUAGE plpgsql STRICT AS $$
DECLARE
    parameter CONSTANT pg_catalog.text := highwater.range_parameter(sequence_name);
    kept_calls CONSTANT bigint := coalesce(highwater.parameter('highwater.kept_calls')::bigint, 0) OPERATOR(pg_catalog.+) 1;
    lost_calls CONSTANT bigint := pg_catalog.nextval('highwater.calls') OPERATOR(pg_catalog.-) kept_calls;
    held highwater.id_range := highwater.parameter(parameter)::highwater.id_range;
    skipped CONSTANT bigint := lost_calls OPERATOR(pg_catalog.-) held.lost_calls;
    age_ms CONSTANT bigint := highwater.clock_ms() OPERATOR(pg_catalog.-) held.received_ms;
    next_size CONSTANT bigint := highwater.next_range_size(held.size, held.used, skipped, age_ms);
    used bigint := held.used OPERATOR(pg_catalog.+) skipped;
    id bigint;
    -- PERFORM would run a query, which is several times slower than an assignment to this.
    ignored pg_catalog.text;
BEGIN
    IF next_size IS NOT NULL THEN
        held := highwater.lease_range(sequence_name, next_size);
        used := 0;
        -- A replica cannot lease, so every range is younger than the promotion.
        ignored := pg_catalog.set_config('highwater.last_id_is_corrupt', highwater.is_corrupt('highwater.last_id')::pg_catalog.text, false);
    END IF;
    held.used := used OPERATOR(pg_catalog.+) 1;
    held.lost_calls := lost_calls;
    ignored := pg_catalog.set_config(parameter, held::pg_catalog.text, false);
    ignored := pg_catalog.set_config('highwater.kept_calls', kept_calls::pg_catalog.text, false);
    id := held.first_id OPERATOR(pg_catalog.+) (used OPERATOR(pg_catalog.*) held.increment);
    RETURN CASE
        WHEN pg_catalog.current_setting('highwater.last_id_is_corrupt', true) OPERATOR(pg_catalog.=) 'true' THEN highwater.as_lastval(id)
        WHEN pg_catalog.nextval('highwater.last_id') IS NOT NULL THEN pg_catalog.setval('highwater.last_id', id)
    END;
END $$;

----------------------------------------------------------------------------------------------------
-- 3. Buffers
--
-- A buffer has a current range and a spare one. It keeps them in 7 registers, which are sequences,
-- because a rollback does not undo nextval or setval, and every connection sees a change immediately:
--
--   last          The last id of the current range, negated.
--   ticket        The seal of that id, minus the number of ids left in the range. nextval takes one.
--   spare_first   The first id of the spare range, negated while the buffer is stopped.
--   spare_last    The seal of that id, minus the size of the spare range.
--   stamp         The time of the next review and the low-water level, XOR the fingerprint.
--   origin        The latest id at the start of the measurement of demand, as if the ranges since
--                 then had no gaps between them.
--   counter       The latest id, for lastval(). It follows `ticket`, and never supplies an id.
--
-- A seal is a hash of one id and of the fingerprint, which differs in every copy of the buffer. A range
-- exists only if its second register is less than 2^32 below the seal of its first. Any other value
-- passes that test with a probability of 2^-31.
--
-- Invariant: the ids of a range that exists were granted to this database, and no caller has received them.
--
-- A caller takes an id without a lock. Every other change holds the buffer's lock.
--
-- * Concurrent callers. nextval returns each ticket once. A caller reads `last`, then takes a ticket, and
--   then advances `counter`. A new range clears `ticket`, because the old one could pass the test with the
--   new `last`. It writes `counter` and `last` in either order, and then `ticket`. Ranges ascend, so a
--   caller with the ticket of a later range finds `counter` above its `last`. It drops that ticket, even
--   if the two seals happen to be equal. Ranges descend in one case, which only the seals protect: a
--   restore lowers `last` in a buffer without ranges, during a slow refill.
-- * Cancellation. A range is removed from its old place before it is written to the new one, and its
--   seal is written last. A change that stops halfway only loses ids.
-- * Copies and restores. A value from another database fails the test, whichever other registers have
--   changed. Only this database's own earlier values pass it, as they would rewind a serial.
-- * Scripts that adjust every sequence. ALTER SEQUENCE on `ticket` changes the fingerprint. A margin
--   breaks the seal of an id, and removes ids from a count. A rollback of ALTER SEQUENCE also undoes the
--   transaction's later changes to that register. Unless the transaction has altered `ticket` too, that
--   earlier value can pass the test and repeat ids, as it would in a serial.
-- * Lost grants. A range below the ids that the buffer had before the lease proves that the cluster grants
--   ids again. `last` counts without its seal, because it is a granted id in every copy, and a margin only
--   lowers that id. A higher range may belong to another shard, so the buffer stops: it keeps its ids, but
--   stores no range until the recovery of `highwater postgres convert`. The stop has no seal either, so
--   both outlast a discard and a restart, and a copy inherits them. A lease from before a discard stops
--   nothing, because the recovery may have run since.
-- * Upgrades. A running function of release 0.7.0 takes the ids from `counter` up to `last`, so `last`
--   is negative. It can also take the first id of the spare range, which it then removes.
--
-- Seals are negative and stamps are below 2^62, so that no register looks like an almost exhausted
-- sequence. A negative stamp would overflow in release 0.7.0.
--
-- docs/internals/shards.md lists the test of each rule.

-- Returns the name of a register. A sequence's name can be longer than an identifier.
CREATE OR REPLACE FUNCTION highwater.register_name(sequence_name text, register text) RETURNS text
RETURN 'highwater.' || register || '_' || to_hex(hashtextextended(sequence_name COLLATE "C", 0));

-- Returns a register, or null if the sequence has no buffer.
CREATE OR REPLACE FUNCTION highwater.register(sequence_name text, register text) RETURNS regclass
RETURN to_regclass(highwater.register_name(sequence_name, register));

CREATE OR REPLACE FUNCTION highwater.load(sequence_name text, register text) RETURNS bigint
RETURN coalesce(pg_sequence_last_value(highwater.register(sequence_name, register)), -1);

CREATE OR REPLACE FUNCTION highwater.store(sequence_name text, register text, value bigint) RETURNS bigint
RETURN setval(highwater.register(sequence_name, register), value);

-- Returns the part of a fingerprint that changes only if PostgreSQL plans all statements again:
--
-- * The ticket's path has the numbers of its database and its file. It differs after TEMPLATE, and
--   after the restore of a dump into the same server, even under the same name.
-- * The server's start differs in a replica, in a clone of the files, and after pg_upgrade.
CREATE OR REPLACE FUNCTION highwater.location_of(ticket regclass) RETURNS bigint
RETURN hashtextextended(pg_relation_filepath(ticket) COLLATE "C", interval_hash_extended(pg_postmaster_start_time() - '2000-01-01Z', 0));

-- Returns 62 bits that differ in every copy of a buffer. A crash of one process loses the end of the WAL
-- without changing the server's start, but it resets the statistics, as PostgreSQL's manual states.
-- crates/shards/src/state/database.rs has the newest release that the tests have crashed.
CREATE OR REPLACE FUNCTION highwater.fingerprint_at(location bigint) RETURNS bigint
RETURN 4611686018427387903 & interval_hash_extended(pg_stat_get_bgwriter_stat_reset_time() - '2000-01-01Z', location);

CREATE OR REPLACE FUNCTION highwater.fingerprint_of(ticket regclass) RETURNS bigint
RETURN highwater.fingerprint_at(highwater.location_of(ticket));

-- The largest number of ids in a range.
CREATE OR REPLACE FUNCTION highwater.range_ids_max() RETURNS bigint IMMUTABLE RETURN (1::bigint << 32) - 1;

-- Returns the seal of an id. Its sign bit and the bits of range_ids_max are set, so its XOR with a valid
-- register is the number of ids.
CREATE OR REPLACE FUNCTION highwater.seal(fingerprint bigint, id bigint, increment bigint) RETURNS bigint IMMUTABLE
RETURN -9223372032559808513 | hashint8extended(id, hashint8extended(increment, fingerprint)); -- 0x80000000FFFFFFFF

-- A stamp has the Unix time of the next review in milliseconds, followed by 20 bits for the low-water
-- level. An insert that leaves fewer ids than that in the current range starts a refill.
CREATE OR REPLACE FUNCTION highwater.low_water_bits() RETURNS integer IMMUTABLE RETURN 20;
CREATE OR REPLACE FUNCTION highwater.low_water_max() RETURNS bigint IMMUTABLE RETURN (1 << highwater.low_water_bits()) - 1;

-- Returns the stamp without the fingerprint. In a copy, this is a random number.
CREATE OR REPLACE FUNCTION highwater.read_stamp(sequence_name text) RETURNS bigint
RETURN highwater.load(sequence_name, 'stamp') # highwater.fingerprint_of(highwater.register(sequence_name, 'ticket'));

CREATE OR REPLACE FUNCTION highwater.write_stamp(sequence_name text, review_ms bigint, low_water bigint) RETURNS bigint
RETURN highwater.store(sequence_name, 'stamp', ((review_ms << highwater.low_water_bits()) | least(low_water, highwater.low_water_max()))
    # highwater.fingerprint_of(highwater.register(sequence_name, 'ticket')));

CREATE OR REPLACE FUNCTION highwater.set_review(sequence_name text, review_ms bigint) RETURNS bigint
RETURN highwater.write_stamp(sequence_name, review_ms, 0);

-- Returns whether a stamp's review is in the future, by less than 2^22 ms. That is about 70 minutes,
-- and longer than any maximum age.
CREATE OR REPLACE FUNCTION highwater.is_before_review(stamp bigint) RETURNS boolean
RETURN ((stamp >> 20) - highwater.clock_ms()) >> 22 = 0; -- 20 is low_water_bits.

-- Returns an object that has {"reserve_ms": N} or {"max_age_ms": N} for each sequence with a buffer.
-- Unlike a table, a function is in no publication, in every schema dump, and visible to old snapshots.
IF to_regproc('highwater.settings') IS NULL THEN
    CREATE FUNCTION highwater.settings() RETURNS jsonb RETURN '{}'::jsonb;
END IF;

-- Returns an object with the smallest reserve of each sequence for which that differs from the default.
IF to_regproc('highwater.floors') IS NULL THEN
    CREATE FUNCTION highwater.floors() RETURNS jsonb RETURN '{}'::jsonb;
END IF;

-- The default suits a narrow key, because each restart wastes the reserve.
CREATE OR REPLACE FUNCTION highwater.default_floor_ids() RETURNS bigint IMMUTABLE RETURN 1000;

-- Creates a register unless it exists. Every role can read it, because pg_dump needs that.
CREATE OR REPLACE PROCEDURE highwater.create_register(sequence_name text, register text)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF highwater.register(sequence_name, register) IS NULL THEN
        EXECUTE format('CREATE SEQUENCE %1$s MINVALUE -9223372036854775807 START 0;
            ALTER SEQUENCE %1$s OWNER TO %2$s; GRANT %3$s ON SEQUENCE %1$s TO PUBLIC',
            highwater.register_name(sequence_name, register),
            (SELECT proowner::regrole FROM pg_proc WHERE oid = 'highwater.take_from_buffer'::regproc),
            CASE WHEN register IN ('ticket', 'counter') THEN 'SELECT, USAGE' ELSE 'SELECT' END);
    END IF;
END $$;

-- Counts the calls of highwater.discard, so that a lease from before a call is not stored after it.
CREATE SEQUENCE IF NOT EXISTS highwater.discards;

IF to_regtype('highwater.buffer') IS NULL THEN
    CREATE TYPE highwater.buffer AS (
        reserve_ms bigint,      -- Exactly one of the two settings is null.
        max_age_ms bigint,
        increment bigint,
        is_own boolean,         -- Whether the stamp is valid. If not, the fields below have no meaning.
        is_due boolean,         -- Whether the time of the review has come.
        latest_id bigint,       -- -1 if there is no current range.
        highest_id bigint,      -- The last id of the spare range, or else of the latest current one, or -1.
        current_ids bigint,
        spare_ids bigint,
        used_ids bigint,        -- Since the measurement of demand began.
        ids_per_ms float8,
        discards bigint
    );
END IF;

-- The time between the reviews of a reserve, each of which measures the demand.
CREATE OR REPLACE FUNCTION highwater.review_period_ms() RETURNS bigint IMMUTABLE RETURN 15000;
-- A measurement starts with this much of the previous one, so that it has a result from its start.
CREATE OR REPLACE FUNCTION highwater.carried_ms() RETURNS bigint IMMUTABLE RETURN 2000;

CREATE OR REPLACE FUNCTION highwater.measurement_ms() RETURNS bigint IMMUTABLE
RETURN highwater.review_period_ms() + highwater.carried_ms();

-- Returns the state of a buffer. It is consistent only under the buffer's lock. A restore can write a
-- register at any time, so each is read once.
CREATE OR REPLACE FUNCTION highwater.read_buffer(sequence_name text) RETURNS highwater.buffer
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- A correction of the clock must not discard the ids.
    clock_error_ms CONSTANT bigint := 24 * 3600 * 1000;
    now_ms CONSTANT bigint := highwater.clock_ms();
    started_ms CONSTANT bigint := date_part('epoch', pg_postmaster_start_time()) * 1000;
    settings CONSTANT jsonb := highwater.settings() -> sequence_name;
    last_id CONSTANT bigint := -highwater.load(sequence_name, 'last');
    spare_first CONSTANT bigint := abs(highwater.load(sequence_name, 'spare_first'));
    fingerprint bigint;
    stamp bigint;
    review_ms bigint;
    ids numeric;
    b highwater.buffer;
BEGIN
    -- The fingerprint must not come from statistics that this transaction has cached.
    PERFORM pg_stat_clear_snapshot();
    fingerprint := highwater.fingerprint_of(highwater.register(sequence_name, 'ticket'));
    stamp := highwater.read_stamp(sequence_name);
    review_ms := stamp >> highwater.low_water_bits();
    b.reserve_ms := settings ->> 'reserve_ms';
    b.max_age_ms := settings ->> 'max_age_ms';
    b.increment := (pg_sequence_parameters(highwater.register(sequence_name, 'counter'))).increment;
    b.is_own := (review_ms BETWEEN least(started_ms, now_ms) - clock_error_ms AND now_ms + clock_error_ms) IS TRUE;
    IF NOT b.is_own THEN
        RETURN b;
    END IF;
    b.is_due := NOT highwater.is_before_review(stamp);

    -- The value -1 is that of a new register.
    b.highest_id := CASE WHEN last_id > 1 THEN last_id ELSE -1 END;
    b.latest_id := -1;
    b.current_ids := 0;
    -- Callers advance the ticket beyond the end of its range too.
    ids := highwater.seal(fingerprint, last_id, b.increment)::numeric - highwater.load(sequence_name, 'ticket');
    IF abs(ids) <= highwater.range_ids_max() THEN
        b.highest_id := last_id;
        b.current_ids := greatest(ids, 0);
        b.latest_id := last_id - b.current_ids * b.increment;
    END IF;

    b.spare_ids := 0;
    ids := highwater.seal(fingerprint, spare_first, b.increment)::numeric - highwater.load(sequence_name, 'spare_last');
    IF ids BETWEEN 1 AND highwater.range_ids_max() THEN
        b.spare_ids := ids;
        b.highest_id := spare_first + (b.spare_ids - 1) * b.increment;
    END IF;

    b.used_ids := CASE WHEN b.latest_id < 0 THEN 0
        ELSE least(greatest(b.latest_id::numeric - highwater.load(sequence_name, 'origin'), 0) / b.increment, highwater.range_ids_max()) END;
    b.ids_per_ms := b.used_ids::float8 / greatest(now_ms - review_ms + coalesce(b.max_age_ms, highwater.measurement_ms()), 1);
    b.discards := coalesce(pg_sequence_last_value('highwater.discards'), 0);
    RETURN b;
END $$;

-- Replaces the current range with the `ids` that end at `last_id`. The caller holds the lock.
CREATE OR REPLACE PROCEDURE highwater.start_range(sequence_name text, last_id bigint, ids bigint, increment bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    fingerprint CONSTANT bigint := highwater.fingerprint_of(highwater.register(sequence_name, 'ticket'));
BEGIN
    PERFORM highwater.store(sequence_name, 'ticket', 0);
    PERFORM highwater.store(sequence_name, 'counter', last_id - ids * increment);
    PERFORM highwater.store(sequence_name, 'last', -last_id);
    PERFORM highwater.store(sequence_name, 'ticket', highwater.seal(fingerprint, last_id, increment) - ids);
END $$;

-- Sets the time of a reserve's next review. A measurement ends then and has a fixed length, so the part
-- of it that has already passed is filled in at the measured rate. The caller holds the lock.
CREATE OR REPLACE PROCEDURE highwater.schedule_review(sequence_name text, b highwater.buffer, delay_ms bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    carried_ids CONSTANT bigint := b.ids_per_ms * (highwater.measurement_ms() - delay_ms);
BEGIN
    PERFORM highwater.store(sequence_name, 'origin', b.latest_id - carried_ids * b.increment);
    PERFORM highwater.set_review(sequence_name, highwater.clock_ms() + delay_ms);
END $$;

-- Takes the buffer's lock. The caller releases it by raising HW000 in its block, which rolls back
-- neither registers nor variables. Unlike a session's lock, it cannot outlive a cancelled statement.
-- Like nextval, it ignores lock_timeout while it waits for other callers.
CREATE OR REPLACE FUNCTION highwater.lock_buffer(sequence_name text) RETURNS void SET lock_timeout = 0
RETURN pg_advisory_xact_lock(hashtextextended('highwater buffer ' || sequence_name, 0));

-- Returns the number of ids that a buffer needs for its inserts.
CREATE OR REPLACE FUNCTION highwater.demand_ids(b highwater.buffer) RETURNS bigint
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF b.max_age_ms IS NOT NULL THEN
        -- A range is as large as the database can use before it expires, but grows gradually.
        RETURN greatest(least(b.ids_per_ms * b.max_age_ms, 4 * b.used_ids), 1);
    END IF;
    IF b.is_due THEN
        -- The reserve must still be complete at the next review, also if the demand rises by 10%.
        RETURN greatest(1.1 * b.ids_per_ms * (b.reserve_ms + highwater.review_period_ms()), highwater.default_floor_ids());
    END IF;
    -- A short burst is not a rate, so the buffer grows only with the ids that were used.
    RETURN greatest(2 * b.used_ids, highwater.default_floor_ids());
END $$;

-- Returns the number of ids that a buffer should have. Until the next review, the low-water level preserves it.
CREATE OR REPLACE FUNCTION highwater.target_ids(sequence_name text, b highwater.buffer) RETURNS bigint
RETURN greatest(highwater.demand_ids(b),
    CASE WHEN (b).reserve_ms IS NOT NULL THEN (highwater.floors() ->> sequence_name)::bigint END,
    CASE WHEN NOT (b).is_due THEN nullif(highwater.read_stamp(sequence_name) & highwater.low_water_max(), 0) + (b).spare_ids END);

-- Brings a buffer up to date under its lock. With `takes_id`, it also returns an id unless the buffer is
-- empty. Returns the state that it leaves, and the number of ids that the buffer should have.
CREATE OR REPLACE FUNCTION highwater.review(
    sequence_name text, takes_id boolean, OUT id bigint, OUT b highwater.buffer, OUT target bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    ticket CONSTANT regclass := highwater.register(sequence_name, 'ticket');
    counter CONSTANT regclass := highwater.register(sequence_name, 'counter');
    last_id bigint;
    ids_after bigint;
BEGIN
    PERFORM highwater.lock_buffer(sequence_name);
    b := highwater.read_buffer(sequence_name);
    IF NOT b.is_own THEN
        PERFORM highwater.store(sequence_name, 'ticket', 0), highwater.store(sequence_name, 'spare_last', -1);
        PERFORM highwater.set_review(sequence_name, highwater.clock_ms() + coalesce(b.max_age_ms, highwater.review_period_ms()));
        b := highwater.read_buffer(sequence_name);
    END IF;
    target := highwater.target_ids(sequence_name, b);

    IF b.is_due AND b.max_age_ms IS NOT NULL THEN
        PERFORM highwater.store(sequence_name, 'spare_last', -1);
        IF b.current_ids > 0 THEN
            CALL highwater.start_range(sequence_name, b.latest_id, 0, b.increment);
        END IF;
        b := highwater.read_buffer(sequence_name);
    END IF;

    IF takes_id AND b.current_ids > 0 THEN
        last_id := b.latest_id + b.current_ids * b.increment;
        ids_after := nextval(ticket) # highwater.seal(highwater.fingerprint_of(ticket), last_id, b.increment);
        -- Callers without the lock may have taken the rest.
        IF ids_after BETWEEN 0 AND highwater.range_ids_max() THEN
            id := last_id - ids_after * b.increment;
            b.current_ids := ids_after;
            -- While a review is due, no other caller takes a ticket, so the counter can be set back in step.
            PERFORM CASE WHEN b.is_due THEN setval(counter, id) ELSE nextval(counter) END;
        END IF;
    END IF;
    IF takes_id AND id IS NULL AND b.spare_ids > 0 THEN
        id := b.highest_id - (b.spare_ids - 1) * b.increment;
        PERFORM highwater.store(sequence_name, 'spare_last', -1);
        PERFORM highwater.store(sequence_name, 'origin', id - (b.used_ids + b.current_ids + 1) * b.increment);
        CALL highwater.start_range(sequence_name, b.highest_id, b.spare_ids - 1, b.increment);
        b.current_ids := b.spare_ids - 1;
        b.spare_ids := 0;
    END IF;
    b.latest_id := coalesce(id, b.latest_id);

    IF b.reserve_ms IS NOT NULL THEN
        IF b.is_due THEN
            CALL highwater.schedule_review(sequence_name, b, highwater.review_period_ms());
        END IF;
        -- Below the target, this caller refills the buffer, and the others need not try.
        PERFORM highwater.write_stamp(sequence_name, highwater.read_stamp(sequence_name) >> highwater.low_water_bits(),
            CASE WHEN b.current_ids + b.spare_ids < target THEN 0 ELSE greatest(target - b.spare_ids, 0) END);
    END IF;
    RAISE SQLSTATE 'HW000';
EXCEPTION WHEN SQLSTATE 'HW000' THEN
    RETURN;
END $$;

-- Makes a reserve's next review due after this delay at the latest.
CREATE OR REPLACE PROCEDURE highwater.hasten_review(sequence_name text, delay_ms bigint)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    b highwater.buffer;
BEGIN
    PERFORM highwater.lock_buffer(sequence_name);
    b := highwater.read_buffer(sequence_name);
    IF b.is_own AND b.reserve_ms IS NOT NULL
        AND highwater.read_stamp(sequence_name) >> highwater.low_water_bits() > highwater.clock_ms() + delay_ms
    THEN
        -- A review is due only after its time.
        CALL highwater.schedule_review(sequence_name, b, delay_ms - 1);
    END IF;
    RAISE SQLSTATE 'HW000';
EXCEPTION WHEN SQLSTATE 'HW000' THEN
    RETURN;
END $$;

-- Returns whether no range was stored or discarded since the buffer had the state `earlier`.
CREATE OR REPLACE FUNCTION highwater.is_unchanged(b highwater.buffer, earlier highwater.buffer) RETURNS boolean
RETURN (b).is_own AND (b).highest_id = (earlier).highest_id AND (b).discards = (earlier).discards;

-- Fails if the buffer is stopped. The value -1 is that of a new register.
CREATE OR REPLACE FUNCTION highwater.require_running(sequence_name text) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF highwater.load(sequence_name, 'spare_first') < -1 THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the cluster granted ids again, so this key accepts '
            'no range until the recovery has run; see docs/operate/shards.md#recovery';
    END IF;
END $$;

-- Makes `granted` the spare range, unless the buffer has changed since before its lease.
CREATE OR REPLACE FUNCTION highwater.store_range(sequence_name text, granted highwater.id_range, earlier highwater.buffer)
RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    b highwater.buffer;
BEGIN
    PERFORM highwater.lock_buffer(sequence_name);
    b := highwater.read_buffer(sequence_name);
    IF granted.first_id <= earlier.highest_id THEN
        IF coalesce(pg_sequence_last_value('highwater.discards'), 0) = earlier.discards THEN
            PERFORM highwater.store(sequence_name, 'spare_first', -greatest(abs(highwater.load(sequence_name, 'spare_first')), 2));
        END IF;
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('the cluster granted %s after %s, so it has '
            'lost grants or is another cluster; see docs/operate/shards.md#recovery', granted.first_id, earlier.highest_id);
    END IF;
    -- Another refill may have stopped the buffer during this lease.
    PERFORM highwater.require_running(sequence_name);
    IF granted.size > 1 AND earlier.increment % granted.increment <> 0 THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format(
            'its increment has changed to %s; run highwater postgres convert again', granted.increment);
    END IF;

    IF highwater.is_unchanged(b, earlier) AND b.increment = earlier.increment THEN
        PERFORM highwater.store(sequence_name, 'spare_last', -1);
        IF b.max_age_ms IS NOT NULL THEN
            PERFORM highwater.store(sequence_name, 'origin', b.latest_id);
            PERFORM highwater.set_review(sequence_name, granted.received_ms + b.max_age_ms);
        END IF;
        PERFORM highwater.store(sequence_name, 'spare_first', granted.first_id);
        PERFORM highwater.store(sequence_name, 'spare_last',
            highwater.seal(highwater.fingerprint_of(highwater.register(sequence_name, 'ticket')), granted.first_id, b.increment)
            - ((granted.size - 1) * granted.increment / b.increment + 1));
    END IF;
    RAISE SQLSTATE 'HW000';
EXCEPTION WHEN SQLSTATE 'HW000' THEN
    RETURN;
END $$;

----------------------------------------------------------------------------------------------------
-- 4. Refills
--
-- A refill never holds the buffer's lock while it waits for a node. It is optional if its caller
-- already has an id, and its failure is then only logged.
--
-- From PostgreSQL 16, nothing limits the wait for a connection to a frozen node. A refill therefore
-- connects to one node, and holds a lock for that node. If it stalls, other callers try the next node.
-- A terminated session runs no handler, so an attempt is recorded before it connects.
--
-- These registers describe the cluster, for all buffers. They only decide when and where to lease, so
-- they need no lock and no stamp.

CREATE SEQUENCE IF NOT EXISTS highwater.node MINVALUE 0;              -- The position of the node to try next.
CREATE SEQUENCE IF NOT EXISTS highwater.dialed_ms MINVALUE 0;         -- The start of the latest attempt.
CREATE SEQUENCE IF NOT EXISTS highwater.unanswered_ms MINVALUE 0;     -- The first attempt without an outcome, or 0.
CREATE SEQUENCE IF NOT EXISTS highwater.failing_since_ms MINVALUE 0;  -- The first of a series of failures.
CREATE SEQUENCE IF NOT EXISTS highwater.failed_ms MINVALUE 0;         -- Its latest failure, or 0 after a success.
CREATE SEQUENCE IF NOT EXISTS highwater.gave_up_ms MINVALUE 0;        -- The latest failure on all nodes, or 0.
CREATE SEQUENCE IF NOT EXISTS highwater.cause MINVALUE 0;             -- The position of its cause in causes().

-- A register cannot hold an error's text, so the callers that do not try again report one of these.
CREATE OR REPLACE FUNCTION highwater.causes() RETURNS text[] IMMUTABLE
RETURN ARRAY['no node responded in time', 'Connection refused', 'unauthenticated', 'no_leader', 'disk_full', 'certificate',
    'could not translate host name', 'see the server''s log for the cause'];

-- Returns the age of the time in a register, or null if it has none.
CREATE OR REPLACE FUNCTION highwater.age_ms(register regclass) RETURNS bigint
RETURN abs(highwater.clock_ms() - nullif(pg_sequence_last_value(register), 0));

-- Returns a connection string for each node of the foreign server. It includes the token if the
-- current role may read that.
CREATE OR REPLACE FUNCTION highwater.node_addresses() RETURNS text[]
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    addresses text[];
BEGIN
    addresses := ARRAY(
        WITH options AS (
            SELECT option_name, CASE WHEN option_name IN ('host', 'hostaddr', 'port')
                THEN string_to_array(option_value, ',') ELSE ARRAY[option_value] END AS per_node
            FROM pg_foreign_server, pg_options_to_table(srvoptions || (
                SELECT umoptions FROM pg_user_mappings
                WHERE srvname = 'highwater' AND umuser IN (0, quote_ident(current_user)::regrole) ORDER BY umuser DESC LIMIT 1))
            WHERE srvname = 'highwater')
        SELECT string_agg(format('%s=''%s''', option_name,
            replace(replace(coalesce(per_node[node], per_node[1]), E'\\', E'\\\\'), '''', E'\\''')), ' ')
        FROM options, generate_series(1, (SELECT max(cardinality(per_node)) FROM options)) AS node
        GROUP BY node ORDER BY node);
    -- A snapshot may be older than the foreign server, which dblink still finds by its name.
    RETURN coalesce(nullif(addresses, '{}'), '{highwater}');
END $$;

-- Leases between `fewest` and `most` ids over an open link. Returns null if `fewest` do not fit.
-- All tables share the token's quota, so a lease that exceeds it falls back to the `needed` ids.
CREATE OR REPLACE FUNCTION highwater.request_refill(
    link text, sequence_name text, fewest bigint, needed bigint, most bigint, is_optional boolean, deadline_ms bigint)
RETURNS highwater.id_range
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    WHILE most >= fewest LOOP
        BEGIN
            PERFORM highwater.await_response(link, format('SELECT * FROM highwater_refill(%L, %s, %s, %s)',
                highwater.quoted(sequence_name), fewest, most, is_optional::text), deadline_ms - highwater.clock_ms());
            RETURN highwater.read_range(link);
        EXCEPTION WHEN OTHERS THEN
            IF most <= 1 OR NOT highwater.is_too_large(SQLSTATE) THEN
                RAISE;
            END IF;
            most := least(most / 2, CASE WHEN SQLSTATE = '53400' THEN needed END);
            PERFORM highwater.read_ids(link);
        END;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns whether the latest attempt has failed, and is recent enough to describe the cluster.
CREATE OR REPLACE FUNCTION highwater.is_failing() RETURNS boolean
RETURN (highwater.age_ms('highwater.failed_ms') < 2 * highwater.review_period_ms()) IS TRUE;

-- Records that an attempt on a node has failed or stalled, so that the next one tries another node.
CREATE OR REPLACE FUNCTION highwater.leave_node(node bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF coalesce(pg_sequence_last_value('highwater.node'), 0) = node THEN
        PERFORM setval('highwater.node', (node + 1) % cardinality(highwater.node_addresses()));
    END IF;
    IF NOT highwater.is_failing() THEN
        PERFORM setval('highwater.failing_since_ms', highwater.clock_ms()), setval('highwater.cause', 1);
    END IF;
    PERFORM setval('highwater.failed_ms', highwater.clock_ms()), setval('highwater.unanswered_ms', 0);
END $$;

-- Returns whether attempts have kept failing for longer than a node waits for an election. One failure,
-- such as a cancelled statement, does not become an outage merely because no attempt follows it.
CREATE OR REPLACE FUNCTION highwater.is_outage() RETURNS boolean
RETURN highwater.is_failing()
    AND pg_sequence_last_value('highwater.failed_ms') - pg_sequence_last_value('highwater.failing_since_ms') > highwater.election_ms();

-- Adds 25% to a number of ids, so that a small rise in demand needs no further lease.
CREATE OR REPLACE FUNCTION highwater.with_headroom(ids bigint) RETURNS bigint IMMUTABLE RETURN ids * 5 / 4;

-- Takes the lock that limits a node to one attempt, so that the callers of many tables cannot fill the
-- application's pool while they wait for it. Returns false if it is taken and the cluster is failing.
CREATE OR REPLACE FUNCTION highwater.lock_node(node bigint, deadline_ms bigint) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- The other half of the time is for the node's response.
    waiting_deadline_ms CONSTANT bigint := (highwater.clock_ms() + deadline_ms) / 2;
BEGIN
    WHILE NOT pg_try_advisory_xact_lock(hashtextextended('highwater refill', node)) LOOP
        IF highwater.is_failing() OR coalesce(pg_sequence_last_value('highwater.node'), 0) <> node THEN
            RETURN false;
        END IF;
        IF highwater.clock_ms() > waiting_deadline_ms THEN
            RAISE lock_not_available USING MESSAGE = 'another refill is waiting for the node';
        END IF;
        PERFORM pg_sleep(0.002);
    END LOOP;
    RETURN true;
END $$;

-- Refills a buffer from one node. Returns false if another caller is already waiting for that node.
CREATE OR REPLACE FUNCTION highwater.try_node(
    node bigint, sequence_name text, b highwater.buffer, target bigint, is_optional boolean, deadline_ms bigint)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- Every role of the session could use an open link or open its own, so none is kept or reused.
    link CONSTANT text := 'highwater_refill';
    is_free boolean;
    has_dialed boolean := false;
    addresses text[];
    granted highwater.id_range;
    -- An assignment runs no query, so auto_explain cannot log the token.
    ignored text;
BEGIN
    is_free := pg_try_advisory_xact_lock(hashtextextended('highwater refill ' || sequence_name, node));
    IF is_free AND (is_optional OR highwater.is_outage()) THEN
        is_free := highwater.lock_node(node, deadline_ms);
    END IF;
    IF is_free THEN
        PERFORM setval('highwater.dialed_ms', highwater.clock_ms());
    END IF;
    IF is_free AND highwater.is_unchanged(highwater.read_buffer(sequence_name), b) THEN
        has_dialed := true;
        IF highwater.age_ms('highwater.unanswered_ms') IS NULL THEN
            PERFORM setval('highwater.unanswered_ms', highwater.clock_ms());
        END IF;
        addresses := highwater.node_addresses();
        ignored := highwater.close_link(link);
        ignored := highwater.open_link(link, addresses[node % cardinality(addresses) + 1]);
        -- The new range replaces the spare one, so it must be clearly larger.
        granted := highwater.request_refill(link, sequence_name, highwater.with_headroom(b.spare_ids) + 1,
            highwater.with_headroom(highwater.demand_ids(b)), highwater.with_headroom(target), is_optional, deadline_ms);
        ignored := highwater.close_link(link);
        PERFORM setval('highwater.node', node), setval('highwater.unanswered_ms', 0),
            setval('highwater.failed_ms', 0), setval('highwater.gave_up_ms', 0);
        IF granted.size > 0 THEN
            PERFORM highwater.store_range(sequence_name, granted, b);
        END IF;
    END IF;
    RAISE SQLSTATE 'HW000';
EXCEPTION
    WHEN SQLSTATE 'HW000' THEN
        RETURN is_free;
    WHEN query_canceled THEN
        ignored := highwater.close_link(link);
        -- Under a short statement_timeout, this is the first sign of a frozen node.
        IF has_dialed THEN
            PERFORM highwater.leave_node(node);
        END IF;
        RAISE;
    WHEN OTHERS THEN
        ignored := highwater.close_link(link);
        IF has_dialed THEN
            PERFORM setval('highwater.unanswered_ms', 0);
        END IF;
        RAISE;
END $$;

CREATE OR REPLACE FUNCTION highwater.statement_timeout_ms() RETURNS bigint
RETURN (1000 * date_part('epoch', nullif(current_setting('statement_timeout'), '0')::interval))::bigint;

-- Estimates the time until statement_timeout cancels the current statement, or returns null if it is off.
-- The timeout applies to each statement of a message, but PostgreSQL reports only when the message began.
-- If the message is older than the timeout, the statement is assumed to have used half of its time.
CREATE OR REPLACE FUNCTION highwater.statement_left_ms() RETURNS bigint
RETURN coalesce(
    nullif(greatest(highwater.statement_timeout_ms() - (1000 * date_part('epoch', clock_timestamp() - statement_timestamp()))::bigint, 0), 0),
    highwater.statement_timeout_ms() / 2);

-- Refills a buffer from the first node that works. Returns false if another caller is refilling it.
-- `waited_ms` is the time for which this caller has already waited for that.
CREATE OR REPLACE FUNCTION highwater.refill(
    sequence_name text, b highwater.buffer, target bigint, is_optional boolean, waited_ms bigint)
RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT SET client_min_messages = warning AS $$
DECLARE
    begun_ms CONSTANT bigint := highwater.clock_ms();
    stall_ms CONSTANT bigint := 2000;
    -- An optional refill must leave its statement the time to finish.
    optional_timeout_ms CONSTANT bigint := least(3000, highwater.statement_left_ms() / 2);
    optional_retry_ms CONSTANT bigint := optional_timeout_ms / 3;
    timeout_ms CONSTANT bigint := highwater.response_timeout_ms();
    failures integer := 0;
    node bigint;
    spent_ms bigint;
    cause text;
BEGIN
    -- Even a healthy node could miss so short a deadline, and would then count as failing.
    IF is_optional AND optional_timeout_ms < least(highwater.statement_timeout_ms() / 8, 250) THEN
        PERFORM highwater.fail(sequence_name, '58000', 'too little of statement_timeout is left for a refill');
    END IF;
    LOOP
        IF highwater.age_ms('highwater.unanswered_ms') >= stall_ms THEN
            PERFORM highwater.leave_node(coalesce(pg_sequence_last_value('highwater.node'), 0));
        END IF;
        node := coalesce(pg_sequence_last_value('highwater.node'), 0);
        BEGIN
            PERFORM highwater.require_running(sequence_name);
            IF highwater.try_node(node, sequence_name, b, target, is_optional,
                CASE WHEN is_optional THEN begun_ms + optional_timeout_ms ELSE highwater.clock_ms() + timeout_ms END)
            THEN
                RETURN true;
            END IF;
            -- The attempts for other sequences can hide a stall, so the caller's own wait counts too.
            IF coalesce(highwater.age_ms('highwater.dialed_ms'), 0) < stall_ms AND waited_ms < timeout_ms THEN
                RETURN false;
            END IF;
            PERFORM highwater.leave_node(node), setval('highwater.dialed_ms', highwater.clock_ms());
            waited_ms := 0;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS cause = PG_EXCEPTION_DETAIL;
            cause := concat_ws(': ', SQLERRM, nullif(cause, ''));
            IF highwater.concerns_one_sequence(SQLSTATE) THEN
                PERFORM highwater.fail(sequence_name, SQLSTATE, cause);
            END IF;

            PERFORM highwater.leave_node(node);
            -- A node's message has its error code. libpq has one code for every failure to connect.
            PERFORM setval('highwater.cause', coalesce(min(number),
                CASE WHEN SQLSTATE = '08HW0' OR cause ~ 'time(d[ _])?out' THEN 1 ELSE cardinality(highwater.causes()) END))
            FROM unnest(highwater.causes()) WITH ORDINALITY AS known (words, number) WHERE strpos(cause, words) > 0;
            failures := failures + 1;
            spent_ms := highwater.clock_ms() - begun_ms;
            IF is_optional THEN
                CONTINUE WHEN failures < cardinality(highwater.node_addresses()) AND spent_ms < optional_retry_ms;
            ELSE
                -- Two more attempts cover an election, and one frozen node must not use up all the time.
                CONTINUE WHEN failures < cardinality(highwater.node_addresses()) + 2 AND (failures = 1 OR spent_ms < timeout_ms);
                PERFORM setval('highwater.gave_up_ms', highwater.clock_ms());
            END IF;
            PERFORM highwater.fail(sequence_name, SQLSTATE, cause);
        END;
    END LOOP;
END $$;

-- A SECURITY DEFINER function cannot see its caller's role. Only a role that may lease can create a
-- value of this type, so such an argument proves the privilege.
IF to_regtype('highwater.permit') IS NULL THEN
    CREATE DOMAIN highwater.permit AS boolean CHECK (has_server_privilege('highwater', 'USAGE'));
END IF;

-- The pause after a failed refill of a buffer that still has ids.
CREATE OR REPLACE FUNCTION highwater.optional_pause_ms() RETURNS bigint IMMUTABLE RETURN 5000;

-- Refills a reserve if it is below its target. Returns null, or the reason why it is still below. The
-- next review then comes as soon as another attempt can succeed.
CREATE OR REPLACE FUNCTION highwater.top_up(sequence_name text, b highwater.buffer, target bigint, may_pause boolean)
RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    is_paused CONSTANT boolean := may_pause AND highwater.is_failing()
        AND highwater.age_ms('highwater.dialed_ms') <= highwater.optional_pause_ms();
BEGIN
    IF b.reserve_ms IS NULL OR b.current_ids + b.spare_ids >= target THEN
        RETURN NULL;
    END IF;
    IF NOT is_paused THEN
        IF highwater.refill(sequence_name, b, target, true, 0) THEN
            RETURN NULL;
        END IF;
    END IF;
    IF highwater.is_failing() THEN
        CALL highwater.hasten_review(sequence_name, highwater.optional_pause_ms());
        RETURN 'the latest refill failed: ' || (highwater.causes())[pg_sequence_last_value('highwater.cause')];
    END IF;
    -- Another caller is refilling this buffer, but does not know the target of a new review.
    IF b.is_due THEN
        CALL highwater.hasten_review(sequence_name, 0);
    END IF;
    RETURN NULL;
EXCEPTION
    WHEN lock_not_available THEN
        CALL highwater.hasten_review(sequence_name, 0);
        RETURN SQLERRM;
    WHEN query_canceled THEN
        CALL highwater.hasten_review(sequence_name, 0);
        RAISE;
    WHEN OTHERS THEN
        CALL highwater.hasten_review(sequence_name, highwater.optional_pause_ms());
        RAISE LOG '%', SQLERRM USING DETAIL = format('%s ids are left in the reserve.', b.current_ids + b.spare_ids);
        RETURN SQLERRM;
END $$;

-- Returns an id from a buffer that needs a review or a refill. Only the owner can write registers.
CREATE OR REPLACE FUNCTION highwater.take_from_buffer(sequence_name text, permit highwater.permit) RETURNS bigint
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    -- The pause after a failed refill of an empty buffer.
    pause_ms CONSTANT bigint := 1000;
    -- In an outage, callers wait this long for another's attempt, in case the cluster has recovered.
    outage_wait_ms CONSTANT bigint := 250;
    begun_ms CONSTANT bigint := highwater.clock_ms();
    waited_ms bigint;
    taken record;
    b highwater.buffer;
    target bigint;
    needed_ids bigint;
BEGIN
    IF highwater.register(sequence_name, 'counter') IS NULL THEN
        RAISE undefined_object USING MESSAGE = format('the sequence "%s" has no buffer', sequence_name);
    END IF;
    LOOP
        taken := highwater.review(sequence_name, takes_id => true);
        b := taken.b;
        target := greatest(target, taken.target);
        EXIT WHEN taken.id IS NOT NULL;

        EXIT WHEN highwater.age_ms('highwater.gave_up_ms') < pause_ms;
        waited_ms := highwater.clock_ms() - begun_ms;
        -- Only an optional lease leaves a part of the token's quota to other tables, so a large floor comes later.
        needed_ids := CASE WHEN b.reserve_ms IS NULL THEN taken.target ELSE highwater.demand_ids(b) END;
        CONTINUE WHEN highwater.refill(sequence_name, b, needed_ids, false, waited_ms);
        EXIT WHEN highwater.is_outage() AND greatest(highwater.age_ms('highwater.dialed_ms'), waited_ms) > outage_wait_ms;
        PERFORM pg_sleep(least(1 + waited_ms / 4, 50) / 1000.0);
    END LOOP;
    IF taken.id IS NULL THEN
        PERFORM highwater.fail(sequence_name, '58000', 'the buffer is empty, and the latest refill failed: '
            || (highwater.causes())[pg_sequence_last_value('highwater.cause')]);
    END IF;

    PERFORM highwater.top_up(sequence_name, b, target, may_pause => true);
    RETURN highwater.as_lastval(taken.id);
END $$;

-- Refills a reserve that has reached its low-water level.
CREATE OR REPLACE FUNCTION highwater.refill_at_low_water(sequence_name text, permit highwater.permit) RETURNS void
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT AS $$
DECLARE
    reviewed record;
BEGIN
    reviewed := highwater.review(sequence_name, takes_id => false);
    PERFORM highwater.top_up(sequence_name, reviewed.b, reviewed.target, may_pause => true);
END $$;

-- Reviews a buffer, and refills it before an insert would have to. Returns null, or the reason for a failure.
CREATE OR REPLACE FUNCTION highwater.fill_reserve(sequence_name text, may_pause boolean, permit highwater.permit) RETURNS text
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path FROM CURRENT SET client_min_messages = warning AS $$
DECLARE
    reviewed record;
BEGIN
    CALL highwater.hasten_review(sequence_name, 0);
    reviewed := highwater.review(sequence_name, takes_id => false);
    -- A stopped buffer is a failure even if it needs no refill.
    PERFORM highwater.require_running(sequence_name);
    RETURN highwater.top_up(sequence_name, reviewed.b, highwater.with_headroom(reviewed.target), may_pause);
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    RETURN format('cannot lease ids of "%s" from Highwater: %s', sequence_name, SQLERRM);
END $$;

----------------------------------------------------------------------------------------------------
-- 5. The entry points

-- Returns a register like highwater.register. It is declared IMMUTABLE so that the planner looks the
-- register up once for all rows. PostgreSQL plans again if that is dropped. If it is created, an old plan
-- still gets unique ids from the connection's range.
CREATE OR REPLACE FUNCTION highwater.planned_register(sequence_name text, register text) RETURNS regclass
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN highwater.register(sequence_name, register);
END $$;

-- Returns a buffer's increment or its location in the same way. Both are part of each seal, so an old plan
-- takes no wrong id.
CREATE OR REPLACE FUNCTION highwater.planned_increment(sequence_name text) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (pg_catalog.pg_sequence_parameters(highwater.register(sequence_name, 'counter'))).increment;
END $$;

CREATE OR REPLACE FUNCTION highwater.planned_location(sequence_name text) RETURNS bigint
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN highwater.location_of(highwater.register(sequence_name, 'ticket'));
END $$;

-- Returns an id if highwater.take has none.
CREATE OR REPLACE FUNCTION highwater.take_slowly(sequence_name text) RETURNS bigint
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    PERFORM highwater.require_usage();
    RETURN highwater.take_from_buffer(sequence_name, true);
END $$;

-- Returns an id that the caller has taken, and makes it the result of lastval(). The counter has not done
-- that if concurrent callers advanced it in another order, and a refill changes lastval() too.
CREATE OR REPLACE FUNCTION highwater.return_slowly(sequence_name text, id bigint, is_low boolean) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    IF is_low THEN
        PERFORM highwater.refill_at_low_water(sequence_name, true);
    END IF;
    RETURN highwater.as_lastval(id);
END $$;

-- The next 2 functions are the steps of highwater.take. Each call in them would slow the first insert of
-- a connection by about 0.1 ms, so they spell out range_ids_max, 4294967295, and low_water_max, 1048575.

-- Takes a ticket if the role may lease and no review is due. If the ticket is valid, the result is the
-- number of ids that the range has after it.
CREATE OR REPLACE FUNCTION highwater.draw(ticket regclass, increment bigint, last_id bigint, stamp bigint, fingerprint bigint)
RETURNS bigint
RETURN CASE WHEN has_server_privilege('highwater', 'USAGE') AND highwater.is_before_review(stamp # fingerprint)
    THEN nextval(ticket) # highwater.seal(fingerprint, last_id, increment) END;

-- Returns the id of a valid ticket, and otherwise one from highwater.take_slowly.
CREATE OR REPLACE FUNCTION highwater.redeem(
    sequence_name text, counter regclass, increment bigint, last_id bigint, stamp bigint, fingerprint bigint, ids_after bigint)
RETURNS bigint
RETURN CASE
    WHEN (ids_after BETWEEN 0 AND 4294967295) IS NOT TRUE THEN highwater.take_slowly(sequence_name)
    WHEN CASE WHEN nextval(counter) = last_id - ids_after * increment THEN ids_after >= (stamp # fingerprint) & 1048575 END
        THEN last_id - ids_after * increment
    WHEN currval(counter) > last_id THEN highwater.take_slowly(sequence_name)
    ELSE highwater.return_slowly(sequence_name, last_id - ids_after * increment, ids_after < (stamp # fingerprint) & 1048575)
END;

-- Returns an id from a buffer, normally without its lock. PostgreSQL does not define the order of the
-- operands in an expression, so the caller reads `last` and `stamp`, and each later step is a statement.
-- PL/pgSQL plans those once per connection, whereas SQL would add them to the planning of every statement.
CREATE OR REPLACE FUNCTION highwater.take(
    sequence_name text, ticket regclass, counter regclass, increment bigint, last_id bigint, stamp bigint, location bigint)
RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    fingerprint CONSTANT bigint := highwater.fingerprint_at(location);
    ids_after CONSTANT bigint := highwater.draw(ticket, increment, last_id, stamp, fingerprint);
BEGIN
    RETURN highwater.redeem(sequence_name, counter, increment, last_id, stamp, fingerprint, ids_after);
END $$;

-- Defines highwater.next_id, which returns a new id of the Highwater sequence with exactly this name.
-- The planner inlines it, and thereby finds the registers once per statement instead of once per row.
CREATE OR REPLACE PROCEDURE highwater.inline_next_id() LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    CREATE OR REPLACE FUNCTION highwater.next_id(sequence_name text) RETURNS bigint VOLATILE
    RETURN CASE WHEN highwater.planned_register(sequence_name, 'counter') IS NULL
        THEN highwater.take_from_connection(sequence_name)
        ELSE highwater.take(sequence_name, highwater.planned_register(sequence_name, 'ticket'),
            highwater.planned_register(sequence_name, 'counter'), highwater.planned_increment(sequence_name),
            -pg_sequence_last_value(highwater.planned_register(sequence_name, 'last')),
            pg_sequence_last_value(highwater.planned_register(sequence_name, 'stamp')),
            highwater.planned_location(sequence_name))
    END;
END $$;

-- `highwater postgres convert` replaces a stand-in only when the cluster has its sequences.
IF current_setting('highwater.keeps_stand_in', true) IS DISTINCT FROM 'on' THEN
    CALL highwater.inline_next_id();
END IF;

-- A buffer of release 0.7.0 lacks a ticket, and a running statement of that release must not take ids without it.
FOR buffer_name IN SELECT jsonb_object_keys(highwater.settings()) LOOP
    CALL highwater.create_register(buffer_name, 'ticket');
END LOOP;
IF to_regprocedure('highwater.take(text, regclass, regclass, regclass)') IS NOT NULL THEN
    DROP FUNCTION highwater.take(text, regclass, regclass, regclass);
END IF;

-- Returns whether a refill has failed because its sequence is retired, and no default needs it. A dropped
-- table leaves such a buffer behind. Only `convert` creates buffers, so guard.sql has defined `defaults`.
CREATE OR REPLACE FUNCTION highwater.is_abandoned(name text, failure text) RETURNS boolean
LANGUAGE plpgsql STRICT SET search_path FROM CURRENT AS $$
BEGIN
    -- A node's message ends with its error code. The SQLSTATE is the same for an unknown sequence.
    IF strpos(failure, '(retired, ') = 0 THEN
        RETURN false;
    END IF;
    RETURN NOT EXISTS (SELECT FROM highwater.defaults() WHERE sequence_name = name);
END $$;

-- Returns the message with which PostgreSQL rejects a COMMIT in the caller's transaction.
CREATE OR REPLACE FUNCTION highwater.rejection_of_commit() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    COMMIT;
EXCEPTION WHEN invalid_transaction_termination THEN
    RETURN SQLERRM;
END $$;

-- Returns the number of buffers that one transaction can read within max_locks_per_transaction. All
-- databases of a server share its lock table, and their jobs start together.
CREATE OR REPLACE FUNCTION highwater.buffers_per_transaction() RETURNS integer
-- Each buffer has 7 registers. The other locks are for the shared registers and for a refill.
RETURN greatest((current_setting('max_locks_per_transaction')::integer - 22) / 7, 1);

-- Fills every reserve that is low or empty. Fails after the last one if it could not fill some. Only a
-- commit releases the lock on a register, and a SET clause would forbid that.
CREATE OR REPLACE PROCEDURE highwater.fill_reserves() LANGUAGE plpgsql AS $$
DECLARE
    -- In its caller's transaction, the procedure tries to commit only at this many buffers.
    callers_buffers_max CONSTANT integer := 200;
    is_in_block boolean;
    stack pg_catalog.text;
    batch_size integer;
    name pg_catalog.text;
    begins_transaction boolean;
    failure pg_catalog.text;
    first_failure pg_catalog.text;
    failures integer := 0;
BEGIN
    PERFORM highwater.require_usage();
    -- The script of release 0.7.0 leaves this procedure in place, but replaces functions that it calls.
    IF pg_catalog.strpos(pg_catalog.pg_get_functiondef('highwater.set_review'::pg_catalog.regproc), 'write_stamp') OPERATOR(pg_catalog.=) 0 THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'an earlier release has replaced the routines in the schema highwater',
            HINT = 'Run highwater postgres convert of the latest release.';
    END IF;
    -- A COMMIT in this block always fails with the same code. Only its message shows whether the
    -- procedure runs in a transaction block.
    BEGIN
        COMMIT;
    EXCEPTION WHEN invalid_transaction_termination THEN
        is_in_block := SQLERRM OPERATOR(pg_catalog.=) highwater.rejection_of_commit();
    END;
    -- A commit would also end the transaction of a calling routine, which adds a line to the stack.
    GET DIAGNOSTICS stack = PG_CONTEXT;
    batch_size := CASE WHEN is_in_block OR pg_catalog.strpos(stack, E'\n') OPERATOR(pg_catalog.>) 0
        THEN callers_buffers_max ELSE highwater.buffers_per_transaction() END;
    FOR name, begins_transaction IN
        SELECT key, pg_catalog.mod(number, batch_size) OPERATOR(pg_catalog.=) 0
        FROM pg_catalog.jsonb_object_keys(highwater.settings()) WITH ORDINALITY AS buffers (key, number)
    LOOP
        IF begins_transaction THEN
            COMMIT;
        END IF;
        -- In an outage, only the first reserve waits for the nodes.
        failure := highwater.fill_reserve(name, first_failure IS NOT NULL, true);
        IF failure IS NOT NULL AND NOT highwater.is_abandoned(name, failure) THEN
            failures := failures OPERATOR(pg_catalog.+) 1;
            first_failure := coalesce(first_failure, failure);
        END IF;
    END LOOP;
    IF first_failure IS NOT NULL THEN
        RAISE system_error USING MESSAGE = pg_catalog.format('could not fill %s of the reserves: %s', failures, first_failure);
    END IF;
END $$;

-- Drops the unused ids of one buffer, or of all. The next id then comes from a new lease.
CREATE OR REPLACE PROCEDURE highwater.discard(sequence_name text DEFAULT NULL)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    name text;
BEGIN
    IF NOT highwater.settings() ? sequence_name THEN
        RAISE undefined_object USING MESSAGE = format('the sequence "%s" has no buffer', sequence_name),
            HINT = 'SELECT sequence FROM highwater.reserves() lists the buffers.';
    END IF;
    PERFORM nextval('highwater.discards');
    FOR name IN SELECT key FROM jsonb_each(highwater.settings()) WHERE key = coalesce(sequence_name, key) LOOP
        BEGIN
            PERFORM highwater.lock_buffer(name);
            PERFORM highwater.set_review(name, 0);
            RAISE SQLSTATE 'HW000';
        EXCEPTION WHEN SQLSTATE 'HW000' THEN
            NULL;
        END;
    END LOOP;
END $$;

-- Returns the name of each buffer. SQL would parse all settings again in each statement that calls `reserves`.
CREATE OR REPLACE FUNCTION highwater.buffer_names() RETURNS text[] LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    RETURN ARRAY(SELECT jsonb_object_keys(highwater.settings()));
END $$;

-- Returns the setting of one buffer or of each, its unused ids, and how long they last at the recent rate.
CREATE OR REPLACE FUNCTION highwater.reserves(sequence_name text DEFAULT NULL) RETURNS TABLE (
    sequence text, reserve_seconds float8, max_age_seconds float8, ids_left bigint, seconds_left float8)
LANGUAGE sql SET search_path FROM CURRENT AS $$
    SELECT name, reserve_ms / 1000.0, max_age_ms / 1000.0, ids,
        CASE WHEN ids = 0 OR max_age_ms IS NOT NULL THEN 0 ELSE round(ids / nullif(ids_per_ms, 0) / 1000) END
    FROM unnest(CASE WHEN sequence_name IS NULL THEN highwater.buffer_names() ELSE ARRAY[sequence_name] END) AS name,
        highwater.read_buffer(name), LATERAL (
        SELECT CASE WHEN is_own AND (max_age_ms IS NULL OR NOT is_due) THEN current_ids + spare_ids ELSE 0 END) AS unused (ids)
    WHERE num_nonnulls(reserve_ms, max_age_ms) > 0
    ORDER BY name
$$;

-- Fails unless the current role can connect to a node. It takes no id.
CREATE OR REPLACE PROCEDURE highwater.test_connection() LANGUAGE plpgsql AS $$
BEGIN
    PERFORM highwater.query_value('highwater', 'SELECT 1');
END $$;

-- Gives an object to the role that refills the buffers. A superuser may upgrade what another role has
-- installed, and that role must be able to write the new sequences and to replace the new routines.
CREATE OR REPLACE PROCEDURE highwater.match_owner(object text) LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('ALTER %s OWNER TO %s', object,
        (SELECT proowner::regrole FROM pg_proc WHERE oid = 'highwater.take_from_buffer'::regproc));
END $$;

-- Lists the routines, sequences and domains in the schema that have another owner.
CREATE OR REPLACE FUNCTION highwater.objects_of_other_roles() RETURNS TABLE (object text, owner oid)
LANGUAGE sql SET search_path FROM CURRENT AS $$
    SELECT * FROM (
        SELECT 'ROUTINE ' || oid::regprocedure, proowner FROM pg_proc WHERE pronamespace = 'highwater'::regnamespace
        UNION ALL
        SELECT 'SEQUENCE ' || oid::regclass, relowner FROM pg_class WHERE relnamespace = 'highwater'::regnamespace AND relkind = 'S'
        UNION ALL
        SELECT 'DOMAIN ' || oid::regtype, typowner FROM pg_type WHERE typnamespace = 'highwater'::regnamespace AND typtype = 'd'
    ) AS objects (object, owner) WHERE owner <> (SELECT proowner FROM pg_proc WHERE oid = 'highwater.take_from_buffer'::regproc)
$$;

FOR new_object IN SELECT object FROM highwater.objects_of_other_roles() WHERE owner = quote_ident(current_user)::regrole LOOP
    CALL highwater.match_owner(new_object);
END LOOP;

-- Only the foreign server's privileges and the user mappings decide who can lease. The database may
-- withhold these privileges by default, and pg_dump needs SELECT.
GRANT USAGE ON SCHEMA highwater TO PUBLIC;
GRANT USAGE, SELECT ON SEQUENCE highwater.calls TO PUBLIC;
GRANT USAGE, SELECT, UPDATE ON SEQUENCE highwater.last_id, highwater.logged_id TO PUBLIC;
GRANT SELECT ON SEQUENCE highwater.discards, highwater.node, highwater.dialed_ms, highwater.unanswered_ms,
    highwater.failing_since_ms, highwater.failed_ms, highwater.gave_up_ms, highwater.cause TO PUBLIC;
GRANT EXECUTE ON ALL ROUTINES IN SCHEMA highwater TO PUBLIC;

PERFORM set_config('search_path', callers_path, true);
END $script$;
