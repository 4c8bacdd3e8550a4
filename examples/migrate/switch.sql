-- Defines the procedure highwater.switch_defaults. It gives each serial or identity column in highwater.plan the default
-- highwater.next_id, and drops the column's sequence. This script itself changes no table.
-- See docs/guide/shards.md.
\set ON_ERROR_STOP on

-- Each sequence is switched in a transaction of its own, which a rehearsal rolls back. After an error, the sequence keeps
-- supplying its columns, and the procedure is safe to run again.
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
        USING HINT = 'Import the sequence with a margin and cap it, as docs/guide/shards.md describes.';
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
      RAISE NOTICE '% %.%', CASE WHEN rehearse THEN 'would switch' ELSE 'switching' END, col.relation, col.attname;
      switched := switched + 1;
    END LOOP;

    IF switched = 0 THEN
      RAISE 'no column takes its ids directly from %', old_name
        USING HINT = format('To keep the sequence, run DELETE FROM highwater.plan WHERE sequence = %L;', s.sequence);
    END IF;
    -- If the sequence stayed, currval would return the id of an earlier row. The statement fails if anything else depends
    -- on the sequence. DROP IDENTITY has already dropped the sequence of an identity column.
    IF to_regclass(old_name) IS NOT NULL THEN
      EXECUTE format('DROP SEQUENCE %s', old_name);
    END IF;

    IF rehearse THEN ROLLBACK; ELSE COMMIT; END IF;
  END LOOP;
END $$;
