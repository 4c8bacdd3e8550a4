-- Defines the procedures that give serial and identity columns the default highwater.next_id. They work on the sequences in
-- highwater.plan. This script itself changes no table. See docs/guide/shards.md.
\set ON_ERROR_STOP on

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

-- Returns the roles that can insert into a table, directly, in a partition or through views, but may not lease ids.
-- Each row has one statement that the role needs.
CREATE OR REPLACE FUNCTION highwater.missing_grants(target regclass) RETURNS TABLE (grantee text, statement text)
LANGUAGE sql STABLE AS $$
  WITH RECURSIVE writable (relid) AS (
    (SELECT target::oid UNION SELECT relid::oid FROM pg_partition_tree(target))
    UNION
    SELECT v.oid FROM writable
    JOIN pg_depend ON (classid, refclassid, refobjid) = ('pg_rewrite'::regclass, 'pg_class'::regclass, relid)
    JOIN pg_rewrite r ON r.oid = objid
    JOIN pg_class v ON v.oid = ev_class
    -- The bit 8 means that the view accepts INSERT. It inserts with its owner's privileges.
    WHERE pg_relation_is_updatable(v.oid, false) & 8 <> 0 AND has_any_column_privilege(v.relowner, relid, 'INSERT')
  )
  SELECT quote_ident(rolname), format('GRANT USAGE ON %s TO %I;', object, rolname)
  FROM pg_roles r, pg_extension, LATERAL (VALUES
    ('FOREIGN SERVER highwater', has_server_privilege(r.oid, 'highwater', 'USAGE')),
    ('SCHEMA ' || extnamespace::regnamespace, has_schema_privilege(r.oid, extnamespace, 'USAGE'))
  ) AS needed (object, is_granted)
  WHERE extname = 'dblink' AND rolname !~ '^pg_' AND NOT is_granted
    AND EXISTS (SELECT FROM writable WHERE has_any_column_privilege(r.oid, relid, 'INSERT'))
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

    FOR col IN
      SELECT relation, c.attname, a.attidentity <> '' AS is_identity, relkind = 'p' AS is_partitioned
      FROM highwater.columns c
      JOIN pg_class t ON t.oid = relation
      JOIN pg_attribute a ON (a.attrelid, a.attname) = (relation, c.attname)
      LEFT JOIN pg_attrdef ON (adrelid, adnum) = (a.attrelid, a.attnum)
      WHERE source = s.source
        AND (a.attidentity <> '' OR pg_get_expr(adbin, adrelid) = format('nextval(%L::regclass)', old_name))
      ORDER BY relation
    LOOP
      SELECT string_agg(DISTINCT grantee, ', '), string_agg(statement, ' ') INTO roles, grants
      FROM highwater.missing_grants(col.relation);
      IF roles IS NOT NULL THEN
        RAISE 'these roles can insert into % or its views, but may not lease ids: %', col.relation, roles
          USING HINT = 'As the owner of each object, run ' || grants;
      END IF;

      IF col.is_identity THEN
        EXECUTE format('ALTER TABLE %s ALTER %I DROP IDENTITY', col.relation, col.attname);
      END IF;
      -- Partitions share the keys of their table, but a table that inherits may have a sequence of its own.
      EXECUTE format('ALTER TABLE %s %s ALTER %I SET DEFAULT highwater.next_id(%L)',
        CASE WHEN NOT col.is_partitioned THEN 'ONLY' END, col.relation, col.attname, s.sequence);
      RAISE NOTICE '% %.% to the sequence %',
        CASE WHEN rehearse THEN 'would switch' ELSE 'switching' END, col.relation, col.attname, s.sequence;
      switched := switched + 1;
    END LOOP;

    IF switched = 0 THEN
      RAISE 'no column takes its ids directly from %', old_name
        USING HINT = 'Call highwater.keep_tables with only the tables to convert, and leave out any that this sequence belongs to.';
    END IF;
    -- If the sequence stayed, currval would return the id of an earlier row. The statement fails if anything else depends
    -- on the sequence. DROP IDENTITY has already dropped the sequence of an identity column.
    IF to_regclass(old_name) IS NOT NULL THEN
      EXECUTE format('DROP SEQUENCE %s', old_name);
    END IF;
    DELETE FROM highwater.plan WHERE source = s.source;

    IF rehearse THEN ROLLBACK; ELSE COMMIT; END IF;
  END LOOP;
END $$;
