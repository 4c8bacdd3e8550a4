-- Lists the objects outside the schema highwater that would fail without it, and the tables in it, which
-- `highwater postgres` never creates. Each row is one JSON string. The query needs the search_path pg_catalog.

WITH own (classid, objid) AS MATERIALIZED (
    SELECT classid, objid FROM pg_depend JOIN pg_namespace n ON n.oid = refobjid AND nspname = 'highwater'
    WHERE refclassid = 'pg_namespace'::regclass
), users (classid, objid) AS (
    SELECT d.classid, d.objid FROM own JOIN pg_depend d ON (d.refclassid, d.refobjid, d.deptype) = (own.classid, own.objid, 'n')
    WHERE (d.classid, d.objid) NOT IN (TABLE own) AND d.classid <> 'pg_event_trigger'::regclass
        AND (d.classid, d.objid) NOT IN (SELECT tableoid, oid FROM pg_trigger WHERE tgname ~ '^highwater_band_')
    UNION
    -- PostgreSQL records no dependency on a name in a function's source.
    SELECT tableoid, oid FROM pg_proc
    WHERE (tableoid, oid) NOT IN (TABLE own) AND prosrc ~* $re$highwater\.next_id\s*\(|dblink\w*\s*\([^)]*'highwater'$re$
    UNION
    SELECT tableoid, oid FROM pg_class WHERE (tableoid, oid) IN (TABLE own) AND relkind IN ('r', 'p', 'v', 'm', 'f')
)
SELECT to_json(pg_describe_object(classid, objid, 0)) FROM users ORDER BY classid, objid
