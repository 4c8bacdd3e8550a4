-- Defines highwater.next_id(name), a column default that takes its ids from Highwater.
--
-- It needs PostgreSQL 15 or later, and a foreign server named highwater. Running this script again
-- is harmless, also during inserts. docs/guide/shards.md in Highwater's manual has the setup.
--
-- Each connection leases its own ranges and keeps them in configuration parameters. Those exist
-- only in the connection's memory, so no crash, replica or dump can bring a range back.
--
-- A rollback does bring back earlier values of the parameters, and thereby ids that a caller has
-- already seen. The connection therefore counts its calls twice: in a parameter, and with nextval,
-- which is never rolled back. The difference grows by 1 for each call that is rolled back.
--
-- Invariant: before a range supplies an id, it skips one id for each call that was rolled back
-- since its last use.

CREATE EXTENSION IF NOT EXISTS dblink SCHEMA public;
CREATE SCHEMA IF NOT EXISTS highwater;

-- Numbers the calls. The cache gives each connection consecutive numbers. The jump at the end of a
-- cache looks like a rollback, which only skips ids.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS highwater.calls CACHE 1000000;

-- Makes lastval() return the connection's latest id. The value that it stores has no meaning.
CREATE UNLOGGED SEQUENCE IF NOT EXISTS highwater.last_id MINVALUE 0 CYCLE;

DO $$
BEGIN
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
END $$;

-- Returns the Unix time in milliseconds. Unlike a timestamp, its text does not depend on DateStyle.
CREATE OR REPLACE FUNCTION highwater.clock_ms() RETURNS bigint
LANGUAGE sql VOLATILE
RETURN (date_part('epoch', clock_timestamp()) * 1000)::bigint;

-- Sends one lease of `size` ids over an open dblink connection, and returns the range.
CREATE OR REPLACE FUNCTION highwater.request_range(link text, sequence_name text, size bigint)
RETURNS highwater.id_range
LANGUAGE plpgsql VOLATILE AS $$
DECLARE
    -- A node responds within 5 seconds, even during an election.
    deadline CONSTANT timestamptz := clock_timestamp() + interval '6 seconds';
    -- A poll reads only a part of a large response, so most polls do not sleep.
    polls_per_sleep CONSTANT integer := 16;
    quoted_name CONSTANT text := '"' || replace(sequence_name, '"', '""') || '"';
    polls integer := 0;
    granted highwater.id_range;
BEGIN
    -- This fails if a cancelled statement left its response unread, so no call receives the ids of
    -- another sequence.
    IF dblink_send_query(link, format('SELECT nextval(%L) FROM generate_series(1, %s)', quoted_name, size)) = 0 THEN
        RAISE connection_failure USING MESSAGE = dblink_error_message(link);
    END IF;

    -- A blocking call would wait forever for a frozen node, and would ignore statement_timeout.
    WHILE dblink_is_busy(link) = 1 LOOP
        IF clock_timestamp() > deadline THEN
            RAISE connection_failure USING MESSAGE = 'the node did not respond within 6 seconds';
        END IF;
        polls := polls + 1;
        IF polls % polls_per_sleep = 0 THEN
            PERFORM pg_sleep(0.001);
        END IF;
    END LOOP;

    SELECT min(id), (max(id) - min(id)) / greatest(count(*) - 1, 1), count(*), 0, 0, highwater.clock_ms()
    INTO granted FROM dblink_get_result(link) AS response (id bigint);
    IF granted.size <> size THEN
        RAISE connection_failure USING MESSAGE = format('the response has %s of %s ids', granted.size, size);
    END IF;
    -- dblink accepts the next query only after it has returned an empty result.
    PERFORM FROM dblink_get_result(link) AS response (id bigint);
    RETURN granted;
END $$;

-- Leases a range of at most `size` ids. A retry leaves at most a gap.
CREATE OR REPLACE FUNCTION highwater.lease_range(sequence_name text, size bigint)
RETURNS highwater.id_range
LANGUAGE plpgsql VOLATILE
SET client_min_messages = warning AS $$
DECLARE
    -- One attempt may find a closed connection, and the next may be in flight when the leader fails.
    attempts_max CONSTANT integer := 3;
    -- Each role has its own connection, because it has its own user mapping.
    link CONSTANT text := 'highwater_' || quote_ident(current_user)::regrole::oid;
    failures integer := 0;
    detail text;
BEGIN
    IF NOT has_server_privilege('highwater', 'USAGE') THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('role %I may not lease ids from Highwater', current_user),
            HINT = format('Run GRANT USAGE ON FOREIGN SERVER highwater TO %I;', current_user);
    END IF;
    LOOP
        BEGIN
            IF NOT coalesce(link = ANY (dblink_get_connections()), false) THEN
                PERFORM dblink_connect(link, 'highwater');
            END IF;
            RETURN highwater.request_range(link, sequence_name, size);
        EXCEPTION WHEN OTHERS THEN
            -- Fewer ids may fit below max_lease, below max_value or within the token's quota.
            IF size > 1 AND SQLSTATE IN ('22023', '2200H', '53400') THEN
                PERFORM FROM dblink_get_result(link) AS response (id bigint);
                size := size / 2;
                CONTINUE;
            END IF;

            -- dblink never reopens a connection, and a new one also gets the current token.
            IF link = ANY (dblink_get_connections()) THEN
                PERFORM dblink_disconnect(link);
            END IF;
            failures := failures + 1;
            CONTINUE WHEN failures < attempts_max;

            GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
            RAISE USING
                MESSAGE = format('cannot lease ids of "%s" from Highwater: %s',
                    sequence_name, concat_ws(': ', SQLERRM, nullif(detail, ''))),
                -- A driver would apply these classes to its own connection or transaction.
                ERRCODE = CASE WHEN left(SQLSTATE, 2) IN ('08', '28', '40', '57') THEN '58000' ELSE SQLSTATE END;
        END;
    END LOOP;
END $$;

-- Returns a new id of the Highwater sequence with exactly this name.
CREATE OR REPLACE FUNCTION highwater.next_id(sequence_name text) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT AS $$
DECLARE
    age_max_ms CONSTANT bigint := 1000;
    size_max CONSTANT bigint := 10000;
    -- A parameter's name ignores letter case, and cannot contain every character of a sequence name.
    parameter CONSTANT text := 'highwater.range_' || encode(textsend(current_user || ' ' || sequence_name), 'hex');
    kept_calls CONSTANT bigint := coalesce(nullif(current_setting('highwater.kept_calls', true), '')::bigint, 0) + 1;
    lost_calls CONSTANT bigint := nextval('highwater.calls') - kept_calls;
    held highwater.id_range := nullif(current_setting(parameter, true), '')::highwater.id_range;
    skipped CONSTANT bigint := lost_calls - held.lost_calls;
    age_ms CONSTANT bigint := highwater.clock_ms() - held.received_ms;
    -- PERFORM would run a query, which is several times slower than an assignment to these.
    ignored_text text;
    ignored_number bigint;
BEGIN
    held.used := held.used + skipped;
    IF skipped IS NULL OR skipped < 0 OR held.used > held.size THEN
        -- The connection has no range, or its count has restarted, or a rollback may have dropped a
        -- later range. A loop of failing transactions must not drop a large range each time.
        held := highwater.lease_range(sequence_name, 1);
    ELSIF held.used = held.size OR age_ms NOT BETWEEN 0 AND age_max_ms THEN
        -- The next range is as large as the connection can use before the range expires.
        held := highwater.lease_range(sequence_name,
            least(greatest(held.used * age_max_ms / greatest(age_ms, 1), 1), 2 * held.size, size_max));
    END IF;

    held.used := held.used + 1;
    held.lost_calls := lost_calls;
    ignored_text := set_config(parameter, held::text, false);
    ignored_text := set_config('highwater.kept_calls', kept_calls::text, false);

    -- lastval() follows the sequence of the latest nextval, and setval then replaces its value.
    ignored_number := nextval('highwater.last_id');
    RETURN setval('highwater.last_id', held.first_id + (held.used - 1) * held.increment);
END $$;

-- Fails unless the current role can connect to a node. It takes no id.
CREATE OR REPLACE PROCEDURE highwater.test_connection() LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM dblink('highwater', 'SELECT 1') AS response (one integer);
END $$;

-- The dblink extension may have been installed in any schema.
DO $$
DECLARE
    setting CONSTANT text := format('SET search_path = pg_catalog, %s, pg_temp',
        (SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'dblink'));
BEGIN
    EXECUTE 'ALTER FUNCTION highwater.lease_range ' || setting;
    EXECUTE 'ALTER PROCEDURE highwater.test_connection ' || setting;
END $$;

-- Only the foreign server's privileges and the user mappings decide who can lease. pg_dump needs SELECT.
GRANT USAGE ON SCHEMA highwater TO PUBLIC;
GRANT USAGE, SELECT ON SEQUENCE highwater.calls TO PUBLIC;
GRANT USAGE, SELECT, UPDATE ON SEQUENCE highwater.last_id TO PUBLIC;
GRANT EXECUTE ON FUNCTION
    highwater.clock_ms, highwater.request_range, highwater.lease_range, highwater.next_id TO PUBLIC;
