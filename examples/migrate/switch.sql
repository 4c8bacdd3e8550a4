-- Defines the procedures that give serial and identity columns the default highwater.next_id. They work on the sequences in
-- highwater.plan. This script itself changes no table. See docs/guide/shards.md.
\set ON_ERROR_STOP on

-- Removes every sequence from the plan, except those of these tables.
CREATE OR REPLACE PROCEDURE highwater.keep_tables(VARIADIC tables regclass[]) LANGUAGE plpgsql AS $$
DECLARE
  kept CONSTANT oid[] := ARRAY(SELECT source FROM highwater.columns WHERE relation = ANY (tables));
  missing text; s record;
BEGIN
  SELECT string_agg(wanted::text, ', ') INTO missing FROM unnest(tables) AS wanted
  WHERE wanted NOT IN (SELECT relation FROM highwater.columns JOIN highwater.plan USING (source));
  IF missing IS NOT NULL THEN
    RAISE 'the plan has no sequence for these tables: %', missing
      USING HINT = 'To start again with all sequences, run CALL highwater.drop_plan(), and then plan.sql and switch.sql.';
  END IF;
  -- A capped sequence that is never switched would make its inserts fail much later.
  FOR s IN SELECT * FROM highwater.capped WHERE source <> ALL (kept) LOOP
    RAISE '% is already capped', s.source
      USING HINT = format('Keep its table. Or, if no shard has switched it, run %s', s.undo);
  END LOOP;
  DELETE FROM highwater.plan WHERE source <> ALL (kept);
END $$;

-- Replaces the default of each column, and drops its sequence. Each sequence has a transaction of its own, which a rehearsal
-- rolls back. After an error, the sequence keeps supplying its columns, and the procedure is safe to run again.
CREATE OR REPLACE PROCEDURE highwater.switch_defaults(rehearse boolean) LANGUAGE plpgsql AS $$
DECLARE
  s record; col record; old_name text; first_id bigint; stored numeric; roles text; switched integer;
BEGIN
  FOR s IN SELECT * FROM highwater.plan JOIN pg_sequence ON seqrelid = source ORDER BY sequence LOOP
    SET LOCAL lock_timeout = '2s'; -- Every query of a table queues behind a waiting ALTER TABLE.
    SET LOCAL row_security = off; -- Fail if a policy would hide rows.
    old_name := s.source::text;
    switched := 0;

    -- The sequence does not exist in Highwater before the import.
    first_id := CASE WHEN NOT rehearse THEN highwater.next_id(s.sequence) END;
    IF first_id <= s.seqmax THEN
      RAISE 'Highwater granted %, but % can reach %', first_id, old_name, s.seqmax
        USING HINT = 'Check that the import has created the sequence, and run cap.sql on every shard before you switch any.';
    END IF;

    FOR col IN
      SELECT relation, c.attname, a.attidentity <> '' AS is_identity FROM highwater.columns c
      JOIN pg_attribute a ON (a.attrelid, a.attname) = (relation, c.attname)
      LEFT JOIN pg_attrdef ON (adrelid, adnum) = (a.attrelid, a.attnum)
      WHERE source = s.source
        AND (a.attidentity <> '' OR pg_get_expr(adbin, adrelid) = format('nextval(%L::regclass)', old_name))
      ORDER BY relation
    LOOP
      EXECUTE format('SELECT max(%I) FROM %s', col.attname, col.relation) INTO stored;
      IF first_id <= stored THEN
        RAISE 'Highwater granted %, but % has the id %', first_id, col.relation, stored
          USING HINT = 'Advance the sequence above the highest id of all shards.';
      END IF;

      SELECT string_agg(quote_ident(rolname), ', ' ORDER BY rolname) INTO roles FROM pg_roles
      WHERE rolname !~ '^pg_' AND has_any_column_privilege(oid, col.relation, 'INSERT')
        AND NOT has_server_privilege(oid, 'highwater', 'USAGE');
      IF roles IS NOT NULL THEN
        RAISE 'these roles insert into %, but may not lease ids: %', col.relation, roles
          USING HINT = format('Run GRANT USAGE ON FOREIGN SERVER highwater TO %s;', roles);
      END IF;

      IF col.is_identity THEN
        EXECUTE format('ALTER TABLE %s ALTER %I DROP IDENTITY', col.relation, col.attname);
      END IF;
      EXECUTE format('ALTER TABLE %s ALTER %I SET DEFAULT highwater.next_id(%L)', col.relation, col.attname, s.sequence);
      RAISE NOTICE '% %.% to the sequence %',
        CASE WHEN rehearse THEN 'would switch' ELSE 'switching' END, col.relation, col.attname, s.sequence;
      switched := switched + 1;
    END LOOP;

    IF switched = 0 THEN
      RAISE 'no column takes its ids directly from %', old_name
        USING HINT = 'Leave its table out of highwater.keep_tables.';
    END IF;
    -- If the sequence stayed, currval would return the id of an earlier row. The statement fails if anything else depends
    -- on the sequence. DROP IDENTITY has already dropped the sequence of an identity column.
    IF to_regclass(old_name) IS NOT NULL THEN
      EXECUTE format('DROP SEQUENCE %s', old_name);
    END IF;

    IF rehearse THEN ROLLBACK; ELSE COMMIT; END IF;
  END LOOP;
END $$;
