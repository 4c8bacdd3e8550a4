-- Defines the routines that give serial and identity columns the default highwater.next_id. This script itself changes no table.
--
-- The first part is a copy of clients/postgres/switch_rules.sql. The second part applies those rules to the sequences in
-- highwater.plan. See "Convert with scripts" in docs/reference/shards.md.
\set ON_ERROR_STOP on

-- Returns the roles that can insert into these tables, directly, in a partition or through views.
CREATE OR REPLACE FUNCTION highwater.inserting_roles(targets regclass[]) RETURNS SETOF regrole
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
  WITH RECURSIVE writable (relid) AS (
    SELECT unnest(targets)::oid
    UNION
    SELECT other FROM writable, LATERAL (
      SELECT inhrelid FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid AND relispartition WHERE inhparent = relid
      UNION ALL
      SELECT v.oid FROM pg_depend JOIN pg_rewrite r ON r.oid = objid JOIN pg_class v ON v.oid = ev_class
      WHERE (classid, refclassid, refobjid) = ('pg_rewrite'::regclass, 'pg_class'::regclass, relid)
        -- The bit 8 means that the view accepts INSERT. It inserts with its owner's privileges.
        AND CASE WHEN has_any_column_privilege(v.relowner, relid, 'INSERT') THEN pg_relation_is_updatable(v.oid, false) & 8 <> 0 END
    ) AS paths (other)
  )
  SELECT r.oid::regrole FROM pg_roles r
  WHERE rolname !~ '^pg_' AND EXISTS (SELECT FROM writable WHERE has_any_column_privilege(r.oid, relid, 'INSERT'))
$$;

-- Returns the privileges that a role lacks for highwater.next_id. It calls dblink itself for a sequence without a buffer.
CREATE OR REPLACE FUNCTION highwater.missing_privileges(role regrole, uses_dblink boolean) RETURNS SETOF text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
  SELECT 'USAGE ON FOREIGN SERVER highwater' WHERE NOT has_server_privilege(role, 'highwater', 'USAGE')
  UNION ALL
  SELECT 'USAGE ON SCHEMA ' || n.oid::regnamespace FROM pg_namespace n, pg_extension
  WHERE extname = 'dblink' AND (nspname = 'highwater' OR uses_dblink AND n.oid = extnamespace)
    AND NOT has_schema_privilege(role, n.oid, 'USAGE')
  UNION ALL
  SELECT 'EXECUTE ON FUNCTION ' || p.oid::regprocedure FROM pg_proc p, pg_extension
  WHERE extname = 'dblink' AND NOT has_function_privilege(role, p.oid, 'EXECUTE') AND (
    p.oid = to_regproc('highwater.next_id') OR uses_dblink AND pronamespace = extnamespace AND proname IN ('dblink', 'dblink_connect',
      'dblink_disconnect', 'dblink_error_message', 'dblink_get_connections', 'dblink_get_result', 'dblink_is_busy', 'dblink_send_query'))
$$;

-- Returns the numeric columns that take their ids directly from a sequence. A migration outdates the catalog's
-- statistics, so ROWS and OFFSET 0 keep this query and its callers from scanning the catalog for each sequence.
CREATE OR REPLACE FUNCTION highwater.supplied_columns(source regclass)
RETURNS TABLE (relation regclass, attname name, is_identity boolean)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on AS $$
  SELECT attrelid::regclass, attname, attidentity <> ''
  FROM (
    SELECT refobjid, refobjsubid FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, source, 'i')
    UNION
    SELECT adrelid, adnum
    FROM (SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid) = ('pg_class'::regclass, source) OFFSET 0) AS dependents,
      -- This also keeps pg_get_expr from locking other tables.
      LATERAL (SELECT * FROM pg_attrdef WHERE classid = 'pg_attrdef'::regclass AND oid = objid OFFSET 0) AS d
    -- Unlike format, replace does not escape a backslash.
    WHERE pg_get_expr(adbin, adrelid) = 'nextval(''' || replace(source::text, '''', '''''') || '''::regclass)'
  ) AS uses (relid, number)
  JOIN pg_attribute ON (attrelid, attnum) = (relid, number)
  JOIN pg_type t ON t.oid = atttypid AND typcategory = 'N'
  ORDER BY 1
$$;

-- Gives the columns of a local sequence the default highwater.next_id, and drops that sequence.
CREATE OR REPLACE FUNCTION highwater.switch_sequence(source regclass, sequence_name text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  col record;
BEGIN
  FOR col IN SELECT s.*, relkind FROM highwater.supplied_columns(source) s JOIN pg_class c ON c.oid = relation ORDER BY relation LOOP
    IF col.is_identity THEN
      EXECUTE format('ALTER TABLE %s ALTER %I DROP IDENTITY', col.relation, col.attname);
    END IF;
    -- Partitions share the keys of their table, but a table that inherits may have a sequence of its own.
    EXECUTE format('ALTER TABLE %s %s ALTER %I SET DEFAULT highwater.next_id(%L)',
      CASE WHEN col.relkind <> 'p' THEN 'ONLY' END, col.relation, col.attname, sequence_name);
  END LOOP;
  -- If the sequence stayed, currval would return the id of an earlier row. The statement fails if anything else depends
  -- on the sequence. DROP IDENTITY has already dropped the sequence of an identity column.
  IF EXISTS (SELECT FROM pg_sequence WHERE seqrelid = source) THEN
    EXECUTE format('DROP SEQUENCE %s', source);
  END IF;
END $$;

-- The steps for a plan

-- Removes every sequence from the plan, except those of these tables. A table may have switched already.
CREATE OR REPLACE PROCEDURE highwater.keep_tables(VARIADIC tables regclass[]) LANGUAGE plpgsql AS $$
DECLARE
  kept CONSTANT oid[] := ARRAY(SELECT source FROM highwater.columns WHERE relation = ANY (tables));
  missing text; s record;
BEGIN
  SELECT string_agg(wanted::text, ', ') INTO missing FROM unnest(tables) AS wanted
  WHERE wanted NOT IN (SELECT relation FROM highwater.columns JOIN highwater.plan USING (source))
    AND wanted NOT IN (
      SELECT adrelid FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = ('pg_attrdef'::regclass, d.oid)
      WHERE (refclassid, refobjid) = ('pg_proc'::regclass, to_regproc('highwater.next_id')));
  IF missing IS NOT NULL THEN
    RAISE 'the plan has no sequence for these tables: %', missing
      USING HINT = 'Convert them after this plan. Or, if you have not run cap.sql yet, start again: '
        'run CALL highwater.drop_plan(), and then switch.sql and plan.sql.';
  END IF;
  -- A capped sequence that is never switched would make its inserts fail much later.
  FOR s IN SELECT * FROM highwater.capped WHERE source <> ALL (kept) LOOP
    RAISE '% is already capped', s.source
      USING HINT = format('Keep its table. Or, if no shard has switched it, run %s', s.undo);
  END LOOP;
  DELETE FROM highwater.plan WHERE source <> ALL (kept);
END $$;

-- Returns the roles that can insert into a table, but may not lease ids. Each row has one statement that the role needs.
CREATE OR REPLACE FUNCTION highwater.missing_grants(target regclass) RETURNS TABLE (grantee text, statement text)
LANGUAGE sql STABLE AS $$
  SELECT role::text, format('GRANT %s TO %s;', privilege, role)
  FROM highwater.inserting_roles(ARRAY[target]) AS role, highwater.missing_privileges(role, uses_dblink => true) AS privilege
$$;

-- Replaces the default of each column, and drops its sequence. Each sequence has a transaction of its own, which a rehearsal
-- rolls back. After an error, the sequence keeps supplying its columns, and the procedure is safe to run again.
CREATE OR REPLACE PROCEDURE highwater.switch_defaults(rehearse boolean) LANGUAGE plpgsql AS $$
DECLARE
  s record; col record; old_name text; first_id bigint; stored numeric; highest numeric; holder regclass;
  roles text; grants text; switched integer;
BEGIN
  CALL highwater.check_plan();
  FOR s IN SELECT * FROM highwater.plan JOIN pg_sequence ON seqrelid = source ORDER BY sequence LOOP
    SET LOCAL lock_timeout = '2s'; -- Every query of a table queues behind a waiting ALTER TABLE.
    SET LOCAL row_security = off; -- Fail if a policy would hide rows.
    old_name := s.source::text;
    switched := 0;

    highest := NULL;
    FOR col IN SELECT * FROM highwater.columns WHERE source = s.source ORDER BY relation LOOP
      EXECUTE format('SELECT max(%I) FROM %s', col.attname, col.relation) INTO stored;
      IF stored > highest OR highest IS NULL THEN
        highest := stored;
        holder := col.relation;
      END IF;
    END LOOP;

    -- The application may already store ids from Highwater. A new lease, unlike a buffered id, is above all of those.
    -- The sequence does not exist in Highwater before the import, so a rehearsal leases nothing.
    first_id := CASE WHEN NOT rehearse THEN (highwater.lease_range(s.sequence, 1)).first_id END;
    IF first_id <= s.seqmax THEN
      RAISE 'Highwater granted %, but % can reach %', first_id, old_name, s.seqmax
        USING HINT = 'Check that the import has created the sequence, and run cap.sql on every shard before you switch any.';
    END IF;
    IF first_id <= highest THEN
      RAISE 'Highwater granted %, but % has the id %', first_id, holder, highest
        USING HINT = 'Advance the sequence above the highest id of all shards.';
    END IF;

    FOR col IN SELECT * FROM highwater.supplied_columns(s.source) LOOP
      SELECT string_agg(DISTINCT grantee, ', '), string_agg(statement, ' ') INTO roles, grants
      FROM highwater.missing_grants(col.relation);
      IF roles IS NOT NULL THEN
        RAISE 'these roles can insert into % or its views, but may not lease ids: %', col.relation, roles
          USING HINT = 'As the owner of each object, run ' || grants;
      END IF;

      RAISE NOTICE '% %.% to the sequence %',
        CASE WHEN rehearse THEN 'would switch' ELSE 'switching' END, col.relation, col.attname, s.sequence;
      switched := switched + 1;
    END LOOP;

    IF switched = 0 THEN
      RAISE 'no column takes its ids directly from %', old_name
        USING HINT = 'Call highwater.keep_tables with only the tables to convert, and leave out any that this sequence belongs to.';
    END IF;
    PERFORM highwater.switch_sequence(s.source, s.sequence);
    DELETE FROM highwater.plan WHERE source = s.source;

    IF rehearse THEN ROLLBACK; ELSE COMMIT; END IF;
  END LOOP;
END $$;
