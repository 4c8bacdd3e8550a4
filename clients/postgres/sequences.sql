-- Defines the routines that change a shard's own sequences. They are not a public interface.
--
-- `highwater postgres convert` runs this script after switch_rules.sql, with the search_path pg_catalog. A shard
-- whose keys are all native gets only those two scripts, and no insert calls their routines.

-- Gives a new record the owner of these routines, who must be able to replace it.
CREATE OR REPLACE PROCEDURE highwater.adopt(routine regprocedure) LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('ALTER ROUTINE %s OWNER TO %s', routine, (SELECT proowner::regrole FROM pg_proc WHERE oid = 'highwater.cap'::regproc));
END $$;

-- Drops the amendments to a record, which are named after it. crates/shards/src/state/record.rs describes them.
CREATE OR REPLACE PROCEDURE highwater.drop_amendments(record_name text) LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    page regprocedure;
BEGIN
    -- Unlike a pattern, these bounds can use the index. A page's number follows the underscore.
    FOR page IN SELECT oid FROM pg_proc WHERE pronamespace = 'highwater'::regnamespace
        AND proname BETWEEN (record_name || '_0')::name AND (record_name || '_a')::name
    LOOP
        EXECUTE format('DROP FUNCTION %s', page);
    END LOOP;
END $$;

-- Sets the maximum of a local sequence, so that it cannot reach the ids of the shared one.
CREATE OR REPLACE FUNCTION highwater.cap(source regclass, max_value bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    s pg_sequence;
BEGIN
    SELECT * INTO s FROM pg_sequence WHERE seqrelid = source;
    IF s.seqmax <> max_value THEN
        EXECUTE format('ALTER SEQUENCE %s MINVALUE %s START %s MAXVALUE %s',
            source, least(s.seqmin, max_value - 1), least(s.seqstart, max_value), max_value);
    END IF;
EXCEPTION WHEN invalid_parameter_value THEN
    RAISE check_violation USING MESSAGE = format('%s has already passed its margin, which ends at %s', source, max_value),
        HINT = 'run the command again with a larger --margin';
END $$;

-- Returns the options that confine a sequence to a range. With the minimum, setval fails for an id of another shard.
-- The caller then moves START to the middle of the range, in the same transaction.
CREATE OR REPLACE FUNCTION highwater.range_options(first_id bigint, last_id bigint) RETURNS text
RETURN format('MINVALUE %1$s MAXVALUE %2$s START %1$s NO CYCLE', first_id, last_id);

-- Returns the sequence's type if it can hold this id. Its column may have been widened without it.
CREATE OR REPLACE FUNCTION highwater.type_for(type text, id bigint) RETURNS text
RETURN CASE WHEN type = 'smallint' AND id <= 32767 OR type = 'integer' AND id <= 2147483647 THEN type ELSE 'bigint' END;

-- Moves a sequence into a new range. The statement also drops the values that sessions have cached. The first value
-- counts as used, because an application may take last_value for an id that it has already seen.
CREATE OR REPLACE FUNCTION highwater.set_range(source regclass, first_id bigint, last_id bigint) RETURNS void
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    EXECUTE format('ALTER SEQUENCE %s AS %s %s RESTART', source,
        (SELECT highwater.type_for(seqtypid::regtype::text, last_id) FROM pg_sequence WHERE seqrelid = source),
        highwater.range_options(first_id, last_id));
    PERFORM setval(source, first_id);
END $$;

-- Replaces the privileges on a new sequence with the recorded ones, and adds those of the roles that have started
-- to insert into `tables` or to read the `owning` table since. A new sequence may have default privileges that its
-- predecessor lacked.
CREATE OR REPLACE PROCEDURE highwater.restore_grants(sequence regclass, definition jsonb, tables regclass[], owning regclass)
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    role text;
    privilege record;
BEGIN
    FOR role IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(relacl) WHERE oid = sequence AND grantee <> relowner AND definition IS NOT NULL
    LOOP
        EXECUTE format('REVOKE ALL ON SEQUENCE %s FROM %s', sequence, role);
    END LOOP;
    FOR privilege IN SELECT * FROM jsonb_to_recordset(coalesce(definition -> 'grants', '[]')) AS g (role text, name text, is_grantable boolean) LOOP
        CONTINUE WHEN privilege.role <> 'PUBLIC' AND to_regrole(privilege.role) IS NULL;
        EXECUTE format('GRANT %s ON SEQUENCE %s TO %s %s', privilege.name, sequence, privilege.role,
            CASE WHEN privilege.is_grantable THEN 'WITH GRANT OPTION' END);
    END LOOP;

    IF definition IS NULL AND EXISTS (SELECT FROM unnest(tables) AS relation WHERE has_any_column_privilege('public', relation, 'INSERT')) THEN
        EXECUTE format('GRANT USAGE ON SEQUENCE %s TO PUBLIC', sequence);
    END IF;
    IF definition IS NULL AND has_table_privilege('public', owning, 'SELECT') THEN
        EXECUTE format('GRANT SELECT ON SEQUENCE %s TO PUBLIC', sequence);
    END IF;
    -- Groups come first. Their members then need no grant, which would keep them from being dropped.
    FOR privilege IN
        SELECT * FROM (
            SELECT r, 'USAGE', 'USAGE, UPDATE' FROM highwater.inserting_roles(tables) AS r
            UNION ALL
            -- pg_dump of a table also reads its sequence.
            SELECT oid::regrole, 'SELECT', 'SELECT' FROM pg_roles WHERE rolname !~ '^pg_' AND has_table_privilege(oid, owning, 'SELECT')
        ) AS needed (r, name, alternatives)
        WHERE NOT coalesce(definition -> ('roles_without_' || lower(name)), '[]') ? r::text
        ORDER BY (SELECT count(*) FROM (SELECT DISTINCT roleid FROM pg_auth_members) AS groups WHERE roleid <> r AND pg_has_role(r, roleid, 'USAGE'))
    LOOP
        IF NOT has_sequence_privilege(privilege.r, sequence, privilege.alternatives) THEN
            EXECUTE format('GRANT %s ON SEQUENCE %s TO %s', privilege.name, sequence, privilege.r);
        END IF;
    END LOOP;
END $$;

-- Gives columns a sequence of their own again, and returns it. `definition` is as keys.sql has listed the sequence
-- before its switch. Without one, the result is that of a serial column. `columns` starts with the owning column.
CREATE OR REPLACE FUNCTION highwater.restore_sequence(
    name text, definition jsonb, columns jsonb, increment bigint, first_id bigint, last_id bigint) RETURNS regclass
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
DECLARE
    options CONSTANT text := format('INCREMENT %s CACHE %s %s',
        increment, coalesce(definition ->> 'cache', '1'), highwater.range_options(first_id, last_id));
    owning record;
    key record;
    kind text;
    tables regclass[] := '{}';
BEGIN
    SELECT attrelid::regclass AS relation, attname, attnotnull, atttypid::regtype::text AS type, relowner::regrole AS owner, relkind
    INTO STRICT owning FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE (attrelid, attname) = ((columns -> 0 ->> 'relation')::regclass, (columns -> 0 ->> 'column')::name);
    kind := CASE WHEN owning.attnotnull THEN CASE definition ->> 'identity' WHEN 'a' THEN 'ALWAYS' WHEN 'd' THEN 'BY DEFAULT' END END;

    IF kind IS NULL THEN
        EXECUTE format('CREATE SEQUENCE %s AS %s %s', name, highwater.type_for(coalesce(definition ->> 'type', owning.type), last_id), options);
        IF coalesce((definition -> 'is_owned')::boolean, true) THEN
            EXECUTE format('ALTER SEQUENCE %1$s OWNER TO %2$s; ALTER SEQUENCE %1$s OWNED BY %3$s.%4$I', name, owning.owner, owning.relation, owning.attname);
        ELSE
            EXECUTE format('ALTER SEQUENCE %s OWNER TO %s', name, coalesce(to_regrole(definition ->> 'owner'), owning.owner));
        END IF;
    ELSE
        -- Partitions share the identity of their table, and must have no default of their own.
        EXECUTE format('ALTER TABLE %s %s ALTER %I DROP DEFAULT', CASE WHEN owning.relkind <> 'p' THEN 'ONLY' END, owning.relation, owning.attname);
        EXECUTE format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)', owning.relation, owning.attname, kind, name, options);
    END IF;
    PERFORM setval(name::regclass, first_id);

    FOR key IN SELECT k.relation::regclass, k."column", relkind, relispartition
        FROM jsonb_to_recordset(columns) AS k (relation text, "column" name) JOIN pg_class c ON c.oid = k.relation::regclass
    LOOP
        -- An identity needs no privilege on its sequence.
        CONTINUE WHEN kind IS NOT NULL AND (key.relispartition OR (key.relation, key."column") = (owning.relation, owning.attname));
        tables := tables || key.relation;
        EXECUTE format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT nextval(%L::regclass)', key.relation, key."column", name);
    END LOOP;

    CALL highwater.restore_grants(name::regclass, definition, tables, owning.relation);
    EXECUTE format('COMMENT ON SEQUENCE %s IS %L', name, definition ->> 'comment');
    IF (definition -> 'is_unlogged')::boolean THEN
        EXECUTE format('ALTER SEQUENCE %s SET UNLOGGED', name);
    END IF;
    RETURN name::regclass;
END $$;
