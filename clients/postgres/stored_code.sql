-- Lists the objects whose code calls pg_get_serial_sequence, or is bound to a currval(text) that `convert` has
-- installed. The query needs the search_path pg_catalog, and the list `overloads` of crates/shards/src/shard/currval.rs.
--
-- Only the column `source` locks tables. A query that selects it must therefore limit the objects.

WITH bound AS MATERIALIZED (
    SELECT classid, objid FROM overloads JOIN pg_depend ON (refclassid, refobjid) = ('pg_proc'::regclass, overloads.oid)
    WHERE is_installed
), code (classid, objid, relation, schema, settings, body, tree, source) AS NOT MATERIALIZED (
    SELECT tableoid, oid, NULL::oid, pronamespace, proconfig, prosrc, concat(prosqlbody, proargdefaults),
        concat_ws(E'\n', pg_get_function_arguments(oid), coalesce(pg_get_function_sqlbody(oid), prosrc))
    FROM pg_proc WHERE pronamespace IS DISTINCT FROM to_regnamespace('highwater')
    UNION ALL
    SELECT t.tableoid, t.oid, tgrelid, NULL, NULL, prosrc, tgqual::text, pg_get_triggerdef(t.oid)
    FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal AND tgparentid = 0
    UNION ALL
    SELECT tableoid, oid, ev_class, NULL, NULL, NULL, concat(ev_qual, ev_action), pg_get_ruledef(oid) FROM pg_rewrite
    UNION ALL
    SELECT tableoid, oid, adrelid, NULL, NULL, NULL, adbin::text, pg_get_expr(adbin, adrelid) FROM pg_attrdef
    UNION ALL
    SELECT tableoid, oid, NULL, connamespace, NULL, NULL, conbin::text, pg_get_constraintdef(oid) FROM pg_constraint
    UNION ALL
    SELECT tableoid, oid, polrelid, NULL, NULL, NULL, concat(polqual, polwithcheck),
        concat_ws(E'\n', pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
    FROM pg_policy
    UNION ALL
    SELECT tableoid, oid, NULL, typnamespace, NULL, NULL, typdefaultbin::text, pg_get_expr(typdefaultbin, 0) FROM pg_type WHERE typtype = 'd'
)
SELECT classid, objid, relation, schema, settings, body, source, (classid, objid) IN (TABLE bound) AS is_bound FROM code
-- PostgreSQL's own objects have lower numbers. It records no dependency on its own functions, but a parsed
-- expression has the number of each function that it calls.
WHERE objid >= 16384 AND (body ILIKE '%pg_get_serial_sequence%' OR (classid, objid) IN (TABLE bound)
    OR strpos(tree, ':funcid ' || 'pg_get_serial_sequence'::regproc::oid || ' ') > 0)
