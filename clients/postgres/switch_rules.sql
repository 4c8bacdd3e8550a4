-- Defines the routines that `highwater postgres convert` shares with examples/migrate/switch.sql.
--
-- Users copy that script alone, so it repeats everything below this comment. A test compares the two.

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
