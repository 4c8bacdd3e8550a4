-- Defines the guard: event triggers that keep converted keys converted, and the schema highwater intact.
--
-- A schema tool with the old model would otherwise give each shard a local counter again, and all of
-- them would store the id 1. `highwater postgres convert` runs this script after bands.sql.
--
-- Invariant: after a DDL statement, each column that had the default highwater.next_id is gone, or its
-- table still has a column with that sequence. A table can therefore be dropped, renamed or widened, and
-- its key can move to a new column. A cascade can still remove a default that also depends on another
-- object, but `convert` writes no such default.
--
-- PostgreSQL does not report a replaced default, so the first trigger saves the defaults and the second
-- compares them. A list in a table would be published, and wrong after a restore.
--
-- Only the second trigger knows the statement's table, and reading the defaults of all tables is slow. For
-- ALTER TABLE, the first therefore only opens a cursor, which keeps its snapshot of the catalog until the second
-- reads it. PostgreSQL cannot print a default after its function is dropped, so a DROP saves all in a parameter.

CREATE OR REPLACE FUNCTION highwater.is_guarded() RETURNS boolean
RETURN coalesce(highwater.parameter('highwater.guard')::boolean, true);

-- Returns the defaults that call highwater.next_id. Without a relation, pg_get_expr takes no lock.
-- crates/shards/src/sql.rs fills in the pattern in braces.
CREATE OR REPLACE FUNCTION highwater.defaults() RETURNS TABLE (id oid, relation oid, number smallint, sequence_name text)
LANGUAGE sql STABLE AS $$
    SELECT d.oid, adrelid, adnum, substring(pg_get_expr(adbin, 0) FROM $re${next_id_call}$re$)
    FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
    WHERE (classid, refclassid, refobjid) = ('pg_attrdef'::regclass, 'pg_proc'::regclass, to_regprocedure('highwater.next_id(text)'))
$$;

-- Returns whether a column's local sequence starts above this database's latest id, or its first lease. No
-- old model has such a sequence, so it marks a deliberate return to local sequences.
CREATE OR REPLACE FUNCTION highwater.continues_locally(relation oid, number smallint, sequence_name text) RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    -- A discard leaves these registers in place.
    leased_id CONSTANT bigint := coalesce(nullif(highwater.load(sequence_name, 'counter'), -1),
        abs(nullif(highwater.load(sequence_name, 'spare_first'), -1)), 0);
BEGIN
    RETURN leased_id > 0 AND EXISTS (
        SELECT FROM pg_attrdef d
        JOIN pg_depend ON (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)
        JOIN pg_sequence ON seqrelid = refobjid
        WHERE (adrelid, adnum) = (relation, number) AND seqstart > leased_id);
END $$;

-- Returns the defaults of the tables that the current statement has altered, including their descendants. The
-- function is STABLE, so it reads the snapshot of its cursor. OFFSET 0 makes each join an index lookup.
CREATE OR REPLACE FUNCTION highwater.altered_defaults() RETURNS json
LANGUAGE plpgsql STABLE SET search_path FROM CURRENT SET enable_seqscan = off AS $$
BEGIN
    RETURN (
        WITH RECURSIVE altered (oid) AS (
            SELECT objid FROM pg_event_trigger_ddl_commands() WHERE classid = 'pg_class'::regclass
            UNION
            SELECT inhrelid FROM altered JOIN pg_inherits ON inhparent = altered.oid)
        SELECT json_agg(d) FROM altered,
            LATERAL (SELECT oid FROM pg_attrdef WHERE adrelid = altered.oid OFFSET 0) AS own,
            LATERAL (SELECT * FROM highwater.defaults() WHERE id = own.oid OFFSET 0) AS d);
END $$;

-- Reads and closes the cursor of the current ALTER TABLE. That is the latest one, because a statement can run
-- another. Any role can open a cursor, which would then run with the trigger's privileges, so only its exact
-- query identifies it.
CREATE OR REPLACE FUNCTION highwater.fetch_altered_defaults() RETURNS json
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    saved CONSTANT refcursor := (SELECT name FROM pg_cursors WHERE statement = 'SELECT highwater.altered_defaults()'
        ORDER BY length(name) DESC, name COLLATE "C" DESC LIMIT 1);
    defaults json;
BEGIN
    -- DETACH PARTITION CONCURRENTLY commits between the two triggers, and changes no default.
    IF saved IS NOT NULL THEN
        FETCH saved INTO defaults;
        CLOSE saved;
    END IF;
    RETURN defaults;
END $$;

-- The triggers run with their owner's privileges and their own settings, so that they work in every session.
CREATE OR REPLACE FUNCTION highwater.save_defaults() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER
SET search_path FROM CURRENT SET standard_conforming_strings = on SET quote_all_identifiers = off SET jit = off AS $$
DECLARE
    saved refcursor;
BEGIN
    -- `convert` of release 0.7.0 starts with this statement and this setting, and would replace newer routines.
    -- It turns the guard off, so this rule applies regardless.
    IF TG_TAG = 'CREATE SCHEMA' THEN
        IF highwater.parameter('highwater.converting') = 'on' THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = 'a later release has installed the routines in the schema highwater: upgrade this command';
        END IF;
    -- This statement would drop the later triggers before they run, and PostgreSQL does not report its object yet.
    ELSIF TG_TAG = 'DROP SCHEMA' THEN
        IF highwater.is_guarded() AND EXISTS (SELECT FROM highwater.defaults())
            AND current_query() ~* $re$\mdrop\s+schema\s+(if\s+exists\s+)?([^;]*,\s*)?"?highwater"?\s*(,|cascade)$re$
        THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = 'cannot drop the schema highwater, because converted keys need it: exclude the schema highwater in your tool',
                HINT = 'See docs/operate/shards.md#uninstall in Highwater''s manual. '
                    'If the change is intended, first run SET highwater.guard = off;';
        END IF;
    ELSIF NOT highwater.is_guarded() THEN
        RETURN;
    ELSIF TG_TAG = 'ALTER TABLE' THEN
        OPEN saved NO SCROLL FOR EXECUTE 'SELECT highwater.altered_defaults()';
    ELSE
        PERFORM set_config('highwater.saved_defaults', (SELECT json_agg(d)::text FROM highwater.defaults() d), true);
    END IF;
END $$;

-- Fails if the current statement has removed one of these defaults.
CREATE OR REPLACE FUNCTION highwater.require_defaults(defaults json) RETURNS void
LANGUAGE plpgsql STRICT SET search_path FROM CURRENT SET enable_seqscan = off AS $$
DECLARE
    lost record;
BEGIN
    FOR lost IN
        SELECT saved.*, attname
        FROM json_to_recordset(defaults) AS saved (id oid, relation oid, number smallint, sequence_name text)
        JOIN pg_attribute ON (attrelid, attnum) = (relation, number) AND NOT attisdropped
        JOIN pg_class c ON c.oid = relation AND relpersistence <> 't'
        WHERE NOT EXISTS (SELECT FROM pg_attrdef d WHERE d.oid = saved.id)
    LOOP
        CONTINUE WHEN EXISTS (SELECT FROM highwater.defaults() d
            WHERE d.relation = lost.relation AND d.sequence_name IS NOT DISTINCT FROM lost.sequence_name);
        CONTINUE WHEN highwater.continues_locally(lost.relation, lost.number, lost.sequence_name);
        -- Another session has changed a table that this one has not locked.
        CONTINUE WHEN NOT EXISTS (SELECT FROM pg_locks
            WHERE (pid, relation, mode) = (pg_backend_pid(), lost.relation, 'AccessExclusiveLock'));
        -- Many tools print only the message, so it has the fix.
        RAISE dependent_objects_still_exist USING
            MESSAGE = format('%s.%I would lose its default, and shards would repeat ids: declare the default '
                'highwater.next_id(%L::text) in your model', lost.relation::regclass, lost.attname, lost.sequence_name),
            HINT = 'See docs/reference/shards.md#the-guard in Highwater''s manual. '
                'If the change is intended, first run SET highwater.guard = off;';
    END LOOP;
END $$;

-- Returns the names of the keys that a sequence supplies. A partition belongs to the key of its table.
CREATE OR REPLACE FUNCTION highwater.key_names(source regclass) RETURNS text
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    RETURN (SELECT string_agg(DISTINCT format('%s.%I', coalesce(pg_partition_root(relation), relation), attname), ' and ')
        FROM highwater.supplied_columns(source));
END $$;

CREATE OR REPLACE FUNCTION highwater.check_defaults() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER
SET search_path FROM CURRENT SET standard_conforming_strings = on SET quote_all_identifiers = off SET jit = off AS $$
DECLARE
    touched oid[];
    has_created boolean;
    key jsonb;
BEGIN
    IF NOT highwater.is_guarded() THEN
        RETURN;
    END IF;
    IF TG_TAG = 'ALTER TABLE' THEN
        PERFORM highwater.require_defaults(highwater.fetch_altered_defaults());
    ELSIF TG_TAG IN ('DROP FUNCTION', 'DROP ROUTINE') THEN
        PERFORM highwater.require_defaults(highwater.parameter('highwater.saved_defaults')::json);
    END IF;

    -- An application may create a temporary table in each request, so that costs only this query.
    SELECT array_agg(objid), bool_or(command_tag IN ('CREATE TABLE', 'CREATE SEQUENCE')) INTO touched, has_created
    FROM pg_event_trigger_ddl_commands() WHERE classid = 'pg_class'::regclass AND schema_name <> 'pg_temp';
    IF touched IS NULL THEN
        RETURN;
    END IF;
    PERFORM highwater.add_band_triggers(touched);
    IF NOT has_created THEN
        RETURN;
    END IF;
    FOR key IN SELECT k FROM highwater.keys(touched) AS k WHERE k ->> 'source' = 'local' AND NOT (k -> 'is_inherited')::boolean LOOP
        RAISE WARNING '%.% counts locally%', key ->> 'relation', quote_ident(key ->> 'column'),
            CASE WHEN highwater.gets_band((key ->> 'relation_oid')::oid, (key ->> 'sequence_oid')::oid)
                THEN ' until it is converted' ELSE ', so shards will repeat its ids' END
            USING HINT = format('Run highwater postgres convert on all shards. To keep %s local, run COMMENT ON SEQUENCE %s IS %L;',
                highwater.key_names((key ->> 'sequence_oid')::oid), key ->> 'sequence', 'highwater: local');
    END LOOP;
END $$;

-- A schema tool may drop each sequence that its model lacks. The function calls no other, which the same
-- statement could have dropped. The scripts for a plan drop their own routines, and a reset of the schema
-- public drops dblink with the routines that call it.
CREATE OR REPLACE FUNCTION highwater.protect_schema() RETURNS event_trigger
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    lost CONSTANT text := (SELECT min(object_identity) FROM pg_event_trigger_dropped_objects()
        -- check_defaults has the better message for next_id.
        WHERE schema_name = 'highwater' AND NOT (address_names[2] = 'next_id' AND TG_TAG IN ('DROP FUNCTION', 'DROP ROUTINE'))
            AND (object_type = 'sequence' OR original AND object_type IN ('function', 'procedure')
            AND address_names[2] !~ '^(.*_plan|assert_plan_is_intact|keep_tables|missing_grants|read_marks|switch_defaults)$'));
BEGIN
    IF lost IS NOT NULL AND coalesce(nullif(current_setting('highwater.guard', true), '')::boolean, true) THEN
        RAISE dependent_objects_still_exist USING
            MESSAGE = format('cannot drop %s, because converted keys need it: exclude the schema highwater in your tool', lost),
            HINT = 'See docs/reference/shards.md#the-guard in Highwater''s manual. '
                'If the change is intended, first run SET highwater.guard = off;';
    END IF;
END $$;

-- Creates and enables the triggers, as far as the role may. Returns whether the database has them.
CREATE OR REPLACE FUNCTION highwater.create_guard() RETURNS boolean
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    names CONSTANT name[] := '{highwater_save_defaults, highwater_check_defaults, highwater_protect_schema}';
    trigger_name name;
BEGIN
    -- The triggers of an earlier release lack a tag.
    IF NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'highwater_save_defaults' AND 'CREATE SCHEMA' = ANY (evttags)) THEN
        DROP EVENT TRIGGER IF EXISTS highwater_save_defaults;
        CREATE EVENT TRIGGER highwater_save_defaults ON ddl_command_start
        WHEN TAG IN ('ALTER TABLE', 'DROP FUNCTION', 'DROP ROUTINE', 'CREATE SCHEMA', 'DROP SCHEMA')
        EXECUTE FUNCTION highwater.save_defaults();
    END IF;
    IF NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'highwater_check_defaults' AND 'CREATE SCHEMA' = ANY (evttags)) THEN
        DROP EVENT TRIGGER IF EXISTS highwater_check_defaults;
        CREATE EVENT TRIGGER highwater_check_defaults ON ddl_command_end
        WHEN TAG IN ('ALTER TABLE', 'DROP FUNCTION', 'DROP ROUTINE', 'CREATE TABLE', 'CREATE SCHEMA')
        EXECUTE FUNCTION highwater.check_defaults();
    END IF;
    IF NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'highwater_protect_schema') THEN
        CREATE EVENT TRIGGER highwater_protect_schema ON sql_drop EXECUTE FUNCTION highwater.protect_schema();
    END IF;
    -- Without ALWAYS, a migration that sets session_replication_role to skip foreign keys would skip the guard too.
    FOR trigger_name IN SELECT evtname FROM pg_event_trigger WHERE evtname = ANY (names) AND evtenabled <> 'A' LOOP
        EXECUTE format('ALTER EVENT TRIGGER %I ENABLE ALWAYS', trigger_name);
    END LOOP;
    RETURN true;
EXCEPTION WHEN insufficient_privilege THEN
    RETURN names <@ ARRAY(SELECT evtname FROM pg_event_trigger WHERE evtenabled = 'A');
END $$;
