-- Lists the sequences of a PostgreSQL database in highwater.plan, and defines the procedure highwater.read_marks,
-- which reads their marks and optionally stops them. This script itself changes no sequence.
-- See docs/guide/migrate.md.
\set ON_ERROR_STOP on
BEGIN;
SET LOCAL client_min_messages = warning;
CREATE SCHEMA IF NOT EXISTS highwater;

-- A second plan would lose the maximum that each sequence had before its stop or cap.
DO $$
BEGIN
  IF to_regclass('highwater.plan') IS NOT NULL THEN
    RAISE 'this database already has a plan'
      USING HINT = 'If no table or sequence has changed since it was created, continue with the next command. '
        'Otherwise call highwater.drop_plan(), and repeat this command.';
  END IF;
END $$;

-- The numeric columns that own a sequence or use it in their default.
CREATE VIEW highwater.columns AS
SELECT source, attrelid::regclass AS relation, attname,
  CASE typoutput WHEN 'int2out'::regproc THEN 32767 WHEN 'int4out'::regproc THEN 2147483647
    WHEN 'numeric_out'::regproc THEN trunc(10.0 ^ (modifier / 65536 - modifier % 65536)) - 1 -- Precision minus scale.
  END AS max_value
FROM (
  SELECT objid, refobjid, refobjsubid FROM pg_depend
  WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_class'::regclass
  UNION
  SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
  WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass
) AS uses (source, relid, number)
JOIN pg_attribute ON attrelid = relid AND attnum = number
JOIN pg_type t ON t.oid = atttypid AND typcategory = 'N'
CROSS JOIN LATERAL (SELECT nullif(greatest(atttypmod, typtypmod), -1) - 4) AS m (modifier);

CREATE UNLOGGED TABLE highwater.plan AS
SELECT seqrelid::regclass AS source,
  regexp_replace(concat_ws('.', nullif(nspname, 'public'), relname), '[^A-Za-z0-9._:-]', '_', 'g') AS sequence,
  NULL::numeric AS at_least, NULL::numeric AS start, seqincrement AS increment,
  least(seqmax, narrowest, 9007199254740991) AS max_value, seqmax AS old_max_value, false AS stopped
FROM pg_sequence
JOIN pg_class c ON c.oid = seqrelid AND relpersistence <> 't'
JOIN pg_namespace n ON n.oid = relnamespace AND nspname <> 'highwater'
LEFT JOIN (SELECT source, min(max_value) AS narrowest FROM highwater.columns GROUP BY 1) AS u ON source = seqrelid
WHERE NOT EXISTS ( -- Skip a sequence if it or its table belongs to an extension.
  SELECT FROM pg_depend e WHERE e.classid = 'pg_class'::regclass AND e.deptype = 'e' AND e.objid IN (
    SELECT seqrelid UNION ALL
    SELECT refobjid FROM pg_depend WHERE classid = e.classid AND objid = seqrelid AND refclassid = e.classid));
-- The generated names must differ. Afterward, the operator may give one name to the sequences of several shards.
ALTER TABLE highwater.plan ADD PRIMARY KEY (source), ADD CONSTRAINT plan_sequence_key UNIQUE (sequence);
ALTER TABLE highwater.plan DROP CONSTRAINT plan_sequence_key;

-- A publication FOR ALL TABLES includes every logged table, and a subscriber halts at a row of a table that it lacks.
-- Under such a publication, the table stays unlogged, so a crash or a failover empties it.
SELECT EXISTS (SELECT FROM pg_publication WHERE puballtables) AS publishes_all_tables \gset
\if :publishes_all_tables
  ALTER TABLE highwater.plan RENAME TO plan_rows;

  -- A materialized view is logged, but never published. It omits the marks, which read_marks can read again.
  CREATE MATERIALIZED VIEW highwater.saved_plan AS
  SELECT source, sequence, increment, max_value, old_max_value FROM highwater.plan_rows;

  CREATE FUNCTION highwater.save_plan() RETURNS trigger LANGUAGE plpgsql AS $$
  BEGIN
    -- A statement that changes no row, such as DELETE WHERE false, must not save an emptied plan.
    IF NOT EXISTS (SELECT FROM highwater.plan_rows) THEN
      IF TG_OP <> 'DELETE' THEN RETURN NULL; END IF;
      IF NOT EXISTS (SELECT FROM deleted) THEN RETURN NULL; END IF;
    END IF;
    -- REFRESH takes its snapshot before it waits for its own lock, so it would miss a concurrent edit.
    PERFORM pg_advisory_xact_lock(hashtext('highwater.plan'), 0);
    REFRESH MATERIALIZED VIEW highwater.saved_plan;
    RETURN NULL;
  END $$;
  CREATE TRIGGER save_edit AFTER INSERT OR UPDATE OF source, sequence, increment, max_value, old_max_value
  ON highwater.plan_rows EXECUTE FUNCTION highwater.save_plan();
  CREATE TRIGGER save_deletion AFTER DELETE
  ON highwater.plan_rows REFERENCING OLD TABLE AS deleted EXECUTE FUNCTION highwater.save_plan();

  CREATE PROCEDURE highwater.recover_plan() LANGUAGE plpgsql AS $$
  DECLARE
    -- The trigger cannot refresh a view that the INSERT is reading.
    saved CONSTANT highwater.saved_plan[] := ARRAY(SELECT s FROM highwater.saved_plan s);
  BEGIN
    INSERT INTO highwater.plan_rows (source, sequence, increment, max_value, old_max_value, stopped)
    SELECT *, false FROM unnest(saved) ON CONFLICT DO NOTHING;
  END $$;

  -- With an emptied plan, cap.sql would succeed and cap nothing. Every use of the plan therefore calls this function.
  -- PostgreSQL evaluates a STABLE condition without columns before the scan, even if the table has no rows.
  CREATE FUNCTION highwater.assert_plan_is_intact() RETURNS boolean LANGUAGE plpgsql STABLE AS $$
  BEGIN
    IF EXISTS (SELECT FROM highwater.saved_plan) AND NOT EXISTS (SELECT FROM highwater.plan_rows) THEN
      RAISE 'a crash or a failover has emptied the plan'
        USING HINT = 'Run CALL highwater.recover_plan(); and repeat this step. '
          'If you have not exported the marks yet, also call highwater.read_marks again.';
    END IF;
    RETURN true;
  END $$;
  CREATE VIEW highwater.plan AS SELECT * FROM highwater.plan_rows WHERE highwater.assert_plan_is_intact() WITH CHECK OPTION;
\else
  ALTER TABLE highwater.plan SET LOGGED;
\endif

-- A sequence that was not stopped, or whose stop was undone, has no mark here, so the import fails.
CREATE VIEW highwater.final_marks AS
SELECT sequence, CASE WHEN stopped AND seqmax <= at_least THEN at_least END AS at_least, start, increment, max_value
FROM highwater.plan LEFT JOIN pg_sequence ON seqrelid = source ORDER BY sequence;

-- The end of each sequence's last block, without stored ids, for `highwater sequence check --margin`.
CREATE VIEW highwater.counters AS
SELECT sequence, coalesce(pg_sequence_last_value(source), seqstart)::numeric + seqincrement - 1 AS at_least
FROM highwater.plan LEFT JOIN pg_sequence ON seqrelid = source ORDER BY sequence;

-- The sequences that are stopped or capped, each with the statement that undoes that.
CREATE VIEW highwater.capped AS
SELECT source, format('ALTER SEQUENCE %s MAXVALUE %s;', source, old_max_value) AS undo
FROM highwater.plan JOIN pg_sequence ON seqrelid = source WHERE seqmax < old_max_value ORDER BY sequence;

-- Fails if a sequence was dropped. Its table may have been rebuilt with a sequence that the plan lacks.
CREATE PROCEDURE highwater.check_plan() LANGUAGE plpgsql AS $$
DECLARE
  s record;
BEGIN
  FOR s IN SELECT * FROM highwater.plan WHERE source NOT IN (SELECT seqrelid FROM pg_sequence) ORDER BY sequence LOOP
    RAISE 'the sequence for % was dropped after the plan was created', s.sequence
      USING HINT = format('If its table was replaced, call highwater.drop_plan(), and repeat the commands that created the plan. '
        'Otherwise run DELETE FROM highwater.plan WHERE source = %s::oid;', s.source::oid);
  END LOOP;
END $$;

CREATE PROCEDURE highwater.read_marks(stop boolean) LANGUAGE plpgsql AS $$
DECLARE
  s record; col record; latest numeric; stored numeric; mark numeric; unsupported text;
BEGIN
  CALL highwater.check_plan();
  SELECT string_agg(source::text, ', ' ORDER BY sequence) INTO unsupported
  FROM highwater.plan JOIN pg_sequence ON seqrelid = source JOIN pg_class c ON c.oid = source
  WHERE seqcycle OR seqincrement < 0 OR NOT pg_has_role(relowner, 'USAGE');
  IF unsupported IS NOT NULL THEN
    RAISE 'these sequences cycle, descend or belong to another role: %', unsupported;
  END IF;
  FOR s IN SELECT * FROM highwater.plan LEFT JOIN pg_sequence ON seqrelid = source ORDER BY sequence LOOP
    SET LOCAL lock_timeout = '30s';
    SET LOCAL row_security = off; -- Fail if a policy would hide rows.
    IF stop THEN
      -- Wait for transactions that have called nextval, and block new calls until the commit.
      EXECUTE format('ALTER SEQUENCE %s NO CYCLE', s.source);
    END IF;
    EXECUTE format('SELECT last_value FROM %s', s.source) INTO latest;
    IF stop THEN
      -- Mark last_value as used. Without this, a new or restarted sequence would return it once after the stop.
      PERFORM setval(s.source, latest::bigint);
      EXECUTE format('ALTER SEQUENCE %s MINVALUE %s START %s MAXVALUE %s',
        s.source, least(s.seqmin, latest - 1), least(s.seqstart, latest), latest);
    END IF;
    mark := greatest(latest, least(latest + s.seqincrement - 1, s.max_value));
    FOR col IN SELECT * FROM highwater.columns WHERE source = s.source LOOP
      EXECUTE format('SELECT max(%I) FROM %s', col.attname, col.relation) INTO stored;
      IF stored IS NOT NULL THEN
        mark := greatest(mark, trunc(stored), least(trunc(stored) + s.seqincrement - 1, s.max_value));
      END IF;
    END LOOP;
    UPDATE highwater.plan SET at_least = mark, start = (latest + increment - 1) % increment + 1, stopped = stop
    WHERE source = s.source;
    COMMIT;
  END LOOP;
END $$;

-- Removes the plan. The schema stays if it has highwater.next_id, because column defaults depend on that function.
CREATE PROCEDURE highwater.drop_plan() LANGUAGE plpgsql SET client_min_messages = warning AS $$
DECLARE
  capped CONSTANT text := (SELECT string_agg(source::text, ', ') FROM highwater.capped);
BEGIN
  IF capped IS NOT NULL THEN
    RAISE WARNING 'these sequences stay stopped or capped: %', capped
      USING HINT = 'Only if no writer has moved to Highwater, undo that with ' || (SELECT string_agg(undo, ' ') FROM highwater.capped);
  END IF;
  DROP VIEW highwater.columns, highwater.final_marks, highwater.counters, highwater.capped;
  IF to_regclass('highwater.plan_rows') IS NULL THEN
    DROP TABLE highwater.plan;
  ELSE
    DROP VIEW highwater.plan;
    DROP MATERIALIZED VIEW highwater.saved_plan;
    DROP TABLE highwater.plan_rows;
    DROP ROUTINE highwater.save_plan, highwater.recover_plan, highwater.assert_plan_is_intact;
  END IF;
  DROP ROUTINE IF EXISTS highwater.check_plan, highwater.read_marks, highwater.drop_plan,
    highwater.keep_tables, highwater.missing_grants, highwater.switch_defaults;
  IF to_regproc('highwater.next_id') IS NULL THEN
    -- `highwater postgres` also uses these routines of switch.sql.
    DROP ROUTINE IF EXISTS highwater.inserting_roles, highwater.missing_privileges, highwater.supplied_columns,
      highwater.switch_sequence;
    DROP SCHEMA highwater;
  END IF;
END $$;
COMMIT;
