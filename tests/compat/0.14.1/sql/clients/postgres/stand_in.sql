-- Defines a stand-in for highwater.next_id that counts locally, for a database that is not a shard.
--
-- A test database can then load the schema of a shard without a cluster. The script needs no extension
-- and no superuser. It does nothing on a shard or if the function exists, so it is safe as the
-- first migration of an application. `highwater postgres detach` also runs it. See docs/guide/shards.md
-- in Highwater's manual.
--
-- A name counts in its own sequence if detach has created one above its stored ids. All other names share
-- highwater.local_ids, because an insert could create a sequence only within its own transaction.

DO $script$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_foreign_server WHERE srvname = 'highwater') THEN
        RETURN;
    END IF;
    -- Only detach may replace the function, because it refuses a shard and continues above the stored ids.
    -- A native shard has only its record, in a schema that the application's role may not use.
    IF EXISTS (SELECT FROM pg_catalog.pg_proc JOIN pg_catalog.pg_namespace n ON n.oid = pronamespace
            WHERE nspname = 'highwater' AND proname IN ('next_id', 'record_of_shard'))
        AND pg_catalog.current_setting('highwater.detaching', true) IS DISTINCT FROM 'on'
    THEN
        RETURN;
    END IF;

    CREATE SCHEMA IF NOT EXISTS highwater;
    CREATE SEQUENCE IF NOT EXISTS highwater.local_ids;

    -- Returns the name of a local sequence. Highwater's names can be longer than an identifier.
    CREATE OR REPLACE FUNCTION highwater.local_name(sequence_name text) RETURNS text
    RETURN 'highwater.local_' || pg_catalog.to_hex(pg_catalog.hashtextextended(sequence_name COLLATE "C", 0));

    CREATE OR REPLACE FUNCTION highwater.next_id(sequence_name text) RETURNS bigint
    LANGUAGE plpgsql VOLATILE STRICT AS $$
    BEGIN
        RETURN pg_catalog.nextval(coalesce(pg_catalog.to_regclass(highwater.local_name(sequence_name)), 'highwater.local_ids'));
    END $$;

    -- Makes a name count above a stored id, and above the ids that it has already returned.
    CREATE OR REPLACE FUNCTION highwater.count_above(sequence_name text, stored_id bigint, increment bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    DECLARE
        local CONSTANT text := highwater.local_name(sequence_name);
        returned_id CONSTANT bigint := pg_sequence_last_value(coalesce(to_regclass(local), 'highwater.local_ids'));
    BEGIN
        EXECUTE 'CREATE SEQUENCE IF NOT EXISTS ' || local || ' MINVALUE 0 INCREMENT ' || increment;
        EXECUTE 'GRANT USAGE, SELECT ON SEQUENCE ' || local || ' TO PUBLIC';
        PERFORM setval(local, greatest(stored_id, returned_id));
    END $$;

    GRANT USAGE ON SCHEMA highwater TO PUBLIC;
    GRANT USAGE, SELECT ON SEQUENCE highwater.local_ids TO PUBLIC;
    GRANT EXECUTE ON FUNCTION highwater.local_name, highwater.next_id TO PUBLIC;
END $script$;
