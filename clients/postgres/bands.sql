-- Defines the band: the ids in which a shard's new keys count until `highwater postgres convert` takes them.
--
-- Without it, every shard would store the ids 1, 2, 3 in a new table. The guard gives such a table a trigger,
-- which moves its sequence into the band before an insert. The session that has created the trigger is exempt,
-- because a migration may expect its own rows to start at 1. `convert` runs this script after convert.sql, and
-- crates/shards/src/decide/bands.rs assigns the bands.
--
-- Invariant: nothing here rejects a statement, or changes the definition of a column or a sequence. Rejecting
-- inserts or setting bounds would break migrations that fill their tables.

-- Returns the start of this shard's band, or null if it has none.
DO $$
BEGIN
    IF to_regproc('highwater.band') IS NULL THEN
        CREATE FUNCTION highwater.band() RETURNS bigint RETURN NULL::bigint;
    END IF;
END $$;

-- Returns the sequences of a table's identities and defaults that are below the band, and that the current role
-- can move. A native sequence has a higher minimum. The trigger calls this for each insert, right after a migration
-- has outdated the catalog's statistics, so the function insists on indexes.
CREATE OR REPLACE FUNCTION highwater.sequences_below_band(relation oid) RETURNS SETOF pg_sequence
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off AS $$
DECLARE
    s pg_sequence;
BEGIN
    FOR s IN SELECT * FROM pg_sequence WHERE seqmin <= 1 AND seqincrement > 0 AND NOT seqcycle AND seqrelid = ANY (ARRAY(
        SELECT objid FROM pg_depend
        WHERE (refclassid, refobjid, classid, deptype) = ('pg_class'::regclass, relation, 'pg_class'::regclass, 'i')
        UNION ALL
        SELECT unnest(ARRAY(SELECT refobjid FROM pg_depend
            WHERE (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)))
        FROM pg_attrdef d WHERE adrelid = relation))
    LOOP
        CONTINUE WHEN NOT (has_sequence_privilege(s.seqrelid, 'SELECT') AND has_sequence_privilege(s.seqrelid, 'UPDATE'));
        IF coalesce(pg_sequence_last_value(s.seqrelid), s.seqstart) < highwater.band() THEN
            RETURN NEXT s;
        END IF;
    END LOOP;
END $$;

-- Returns whether a sequence supplies keys that accept the ids of a band. A migration can add a mark or a
-- constraint after it has created the table, so the trigger decides this. OFFSET 0 makes each join an index lookup.
CREATE OR REPLACE FUNCTION highwater.accepts_band(source regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    wide_types CONSTANT regtype[] := '{integer, bigint}';
    key record;
    has_key boolean := false;
BEGIN
    FOR key IN
        WITH RECURSIVE keys (relation, attname) AS (
            SELECT relation::oid, attname FROM highwater.supplied_columns(source)
            UNION
            SELECT inhrelid, attname FROM keys,
                LATERAL (SELECT inhrelid FROM pg_inherits WHERE inhparent = relation OFFSET 0) AS children)
        SELECT relation, attnum, atttypid, relowner FROM keys,
            LATERAL (SELECT attnum, atttypid FROM pg_attribute WHERE (attrelid, attname) = (relation, keys.attname) OFFSET 0) AS a,
            LATERAL (SELECT relowner FROM pg_class WHERE oid = relation AND relpersistence <> 't' OFFSET 0) AS c
    LOOP
        IF concat(obj_description(source, 'pg_class'), obj_description(key.relation, 'pg_class')) ~* 'highwater: *local' THEN
            RETURN false;
        END IF;
        -- A default can name any sequence, which must not let its table's owner move that of another role.
        IF NOT has_sequence_privilege(key.relowner, source, 'UPDATE') THEN
            RETURN false;
        END IF;
        IF key.atttypid <> ALL (wide_types) THEN
            RETURN false;
        END IF;
        IF EXISTS (SELECT FROM pg_constraint WHERE conrelid = key.relation AND contype = 'c' AND key.attnum = ANY (conkey)) THEN
            RETURN false;
        END IF;
        -- A partition may be missing for these ids. Each column of a partition key depends on its table.
        IF EXISTS (SELECT FROM pg_partitioned_table JOIN pg_depend ON (classid, objid, deptype) = ('pg_class'::regclass, partrelid, 'i')
            WHERE partrelid = key.relation AND partstrat <> 'h' AND objsubid = key.attnum)
        THEN
            RETURN false;
        END IF;
        -- No index has the table that a foreign key refers to, but the foreign key depends on its columns.
        IF EXISTS (SELECT FROM pg_constraint c, unnest(conkey, confkey) AS pair (referring, referred),
                LATERAL (SELECT atttypid FROM pg_attribute WHERE (attrelid, attnum) = (conrelid, referring) OFFSET 0) AS a
            WHERE (confrelid, referred) = (key.relation, key.attnum) AND atttypid <> ALL (wide_types)
                AND c.oid = ANY (ARRAY(SELECT objid FROM pg_depend
                    WHERE (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, key.relation, key.attnum))))
        THEN
            RETURN false;
        END IF;
        has_key := true;
    END LOOP;
    RETURN has_key;
END $$;

-- Returns the name of the triggers that the current session creates, or null before its first one. PgBouncer passes
-- a connection on to other clients, but it sets their application_name, if they have one. The result differs in a
-- restore, so the trigger of a dump can be created alongside the one that the guard adds.
CREATE OR REPLACE FUNCTION highwater.band_trigger_name() RETURNS text
RETURN 'highwater_band_' || to_hex(hashtextextended(
    (highwater.parameter('highwater.band_session') || current_setting('application_name')) COLLATE "C", 0));

-- Returns the latest value of a sequence. Only nextval shows a value that RESTART or setval has left unused, unless
-- a query names the sequence. Its owner could redirect that name to code, which would run with these privileges.
CREATE OR REPLACE FUNCTION highwater.latest_value(source regclass) RETURNS bigint
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    latest bigint := pg_sequence_last_value(source);
    callers_lastval bigint;
BEGIN
    IF latest IS NOT NULL THEN
        RETURN latest;
    END IF;
    BEGIN
        callers_lastval := lastval();
    EXCEPTION WHEN object_not_in_prerequisite_state OR insufficient_privilege THEN
        NULL;
    END;
    latest := nextval(source);
    IF callers_lastval IS NOT NULL THEN
        PERFORM highwater.as_lastval(callers_lastval);
    END IF;
    RETURN latest;
END $$;

-- Moves the sequences of the trigger's table into the band.
CREATE OR REPLACE FUNCTION highwater.enter_band() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path FROM CURRENT SET jit = off AS $$
DECLARE
    band CONSTANT bigint := highwater.band();
    s pg_sequence;
    last_id bigint;
    first_id numeric;
BEGIN
    IF band IS NULL OR TG_NAME = highwater.band_trigger_name() THEN
        RETURN NULL;
    END IF;
    FOR s IN SELECT * FROM highwater.sequences_below_band(coalesce(pg_partition_root(TG_RELID), TG_RELID)) LOOP
        -- A cap of `convert` is above the bands, but a migration may have set a lower maximum.
        CONTINUE WHEN s.seqmax < 1000000;
        -- Such a sequence stays below the band, so the session remembers the result for its later inserts.
        CONTINUE WHEN highwater.parameter('highwater.no_band_' || s.seqrelid) IS NOT NULL;
        IF NOT highwater.accepts_band(s.seqrelid) THEN
            PERFORM set_config('highwater.no_band_' || s.seqrelid, 'on', false);
            CONTINUE;
        END IF;
        BEGIN
            -- A second session must not set the sequence back. The error releases the lock, as for a buffer.
            PERFORM highwater.lock_buffer('band ' || s.seqrelid);
            last_id := highwater.latest_value(s.seqrelid);
            -- Whole increments keep odd ids odd.
            first_id := last_id + (div(band - last_id::numeric, s.seqincrement) + 1) * s.seqincrement;
            IF last_id < band AND first_id <= s.seqmax THEN
                -- With false, lastval() does not change.
                PERFORM setval(s.seqrelid, first_id::bigint, false);
            END IF;
            RAISE SQLSTATE 'HW000';
        EXCEPTION WHEN SQLSTATE 'HW000' THEN
            NULL;
        END;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns whether a table has a key that counts locally, and that is neither marked nor native.
CREATE OR REPLACE FUNCTION highwater.has_new_key(relation oid) RETURNS boolean
LANGUAGE sql SET search_path FROM CURRENT AS $$
    SELECT EXISTS (SELECT FROM highwater.keys(ARRAY[coalesce(pg_partition_root(relation)::oid, relation)]) AS k
        WHERE k ->> 'source' = 'local' AND (k -> 'sequence_min')::bigint <= 1)
$$;

-- Gives the trigger to each of these tables that has a new key. A partition needs its own for direct inserts.
CREATE OR REPLACE FUNCTION highwater.add_band_triggers(relations oid[]) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    relation regclass;
    schema oid;
BEGIN
    IF highwater.band() IS NULL THEN
        RETURN;
    END IF;
    FOR relation, schema IN SELECT oid, relnamespace FROM pg_class WHERE oid = ANY (relations) AND relkind IN ('r', 'p') LOOP
        -- A smaller maximum, as that of a smallint, leaves no room for the band and the margin.
        CONTINUE WHEN NOT EXISTS (SELECT FROM highwater.sequences_below_band(coalesce(pg_partition_root(relation), relation))
            WHERE seqmax >= 2147483647);
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = relation AND tgfoid = 'highwater.enter_band'::regproc);
        CONTINUE WHEN NOT (has_table_privilege(relation, 'TRIGGER') AND has_schema_privilege(schema, 'USAGE'));
        CONTINUE WHEN NOT highwater.has_new_key(relation);
        IF highwater.band_trigger_name() IS NULL THEN
            PERFORM set_config('highwater.band_session', gen_random_uuid()::text, false);
        END IF;
        EXECUTE format('CREATE TRIGGER %I BEFORE INSERT ON %s EXECUTE FUNCTION highwater.enter_band()',
            highwater.band_trigger_name(), relation);
    END LOOP;
END $$;

-- Returns whether a table's trigger would move this sequence into the band.
CREATE OR REPLACE FUNCTION highwater.gets_band(relation oid, source oid) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = relation AND tgfoid = 'highwater.enter_band'::regproc)
        AND EXISTS (SELECT FROM highwater.sequences_below_band(relation) WHERE seqrelid = source AND seqmax >= 1000000)
        AND highwater.accepts_band(source);
END $$;

-- Lists the triggers that have no further use, and that the current role can drop. A key that is already in its
-- band keeps the trigger, because TRUNCATE can restart its sequence.
CREATE OR REPLACE FUNCTION highwater.unused_band_triggers() RETURNS TABLE (relation regclass, trigger_name name)
LANGUAGE sql SET search_path FROM CURRENT AS $$
    WITH triggers AS MATERIALIZED (
        SELECT tgrelid, tgname FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
        WHERE tgfoid = 'highwater.enter_band'::regproc AND pg_has_role(relowner, 'USAGE'))
    SELECT tgrelid::regclass, tgname FROM triggers WHERE highwater.band() IS NULL OR NOT EXISTS (
        SELECT FROM highwater.keys(ARRAY[coalesce(pg_partition_root(tgrelid)::oid, tgrelid)]) AS k
        WHERE CASE WHEN k ->> 'source' = 'local' AND (k -> 'sequence_min')::bigint <= 1 AND (k -> 'sequence_max')::bigint >= 1000000
            THEN highwater.accepts_band((k ->> 'sequence_oid')::oid) END)
$$;
