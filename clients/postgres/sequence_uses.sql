-- Lists the objects that would fail once the sequences in the array $1 are dropped, except for the keys
-- that they supply. Each row is one JSON object. The query needs the search_path pg_catalog.
--
-- PostgreSQL records no dependency on a name in a function's source or in a string, so the query
-- searches that text. It ignores comments, and the calls of highwater.next_id that replace such a use.

WITH sequences AS MATERIALIZED (
    SELECT s.oid, t.oid AS owner, lower(s.relname) AS name,
        -- These patterns match the end of a string, or a name after FROM or SEQUENCE.
        format($re$(['.]"?%1$s"?'|\m(from|sequence)\s+(\S+\.)?"?%1$s(?!\w))$re$,
            regexp_replace(s.relname, '([[:punct:]])', '\\\1', 'g')) AS by_name,
        format($re$pg_get_serial_sequence\s*\(\s*'+([^']*\.)?"?%s"?'$re$,
            regexp_replace(t.relname, '([[:punct:]])', '\\\1', 'g')) AS by_table
    FROM pg_class s
    LEFT JOIN pg_depend ON (classid, objid, refclassid) = ('pg_class'::regclass, s.oid, 'pg_class'::regclass)
    LEFT JOIN pg_class t ON t.oid = refobjid
    WHERE s.oid = ANY ($1::regclass[])
), texts (classid, objid, triggered_table, source) AS (
    SELECT tableoid, oid, NULL::oid, coalesce(pg_get_function_sqlbody(oid), prosrc) FROM pg_proc
    WHERE pronamespace::regnamespace::text !~ '^(pg_.*|information_schema|highwater)$'
    UNION ALL
    SELECT t.tableoid, t.oid, tgrelid, prosrc || E'\n''' || replace(encode(tgargs, 'escape'), '\000', ''' ''')
    FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid WHERE NOT tgisinternal AND tgparentid = 0
    UNION ALL
    -- A default such as nextval('name'::text) resolves its sequence at each call.
    SELECT d.tableoid, d.oid, NULL, regexp_replace(pg_get_expr(adbin, adrelid), $re$nextval\('([^']|'')*'::regclass\)$re$, '', 'g')
    FROM pg_attrdef d
    UNION ALL
    -- A view or a rule that calls currval(text), which `convert` installs, does so too.
    SELECT r.tableoid, r.oid, NULL, pg_get_ruledef(r.oid) FROM pg_rewrite r WHERE r.oid IN (
        SELECT objid FROM pg_depend JOIN pg_proc p ON p.oid = refobjid AND proname = 'currval'
        WHERE (classid, refclassid) = ('pg_rewrite'::regclass, 'pg_proc'::regclass))
), code AS MATERIALIZED (
    SELECT classid, objid, triggered_table,
        regexp_replace(lower(source), $re$--[^\n]*|/\*([^*]|\*+[^*/])*\*+/|highwater\.next_id\s*\([^)]*\)$re$, '', 'g') AS source
    FROM texts WHERE source ~* 'nextval|currval|setval|sequence|last_value'
), uses AS (
    SELECT s.oid, classid, objid FROM sequences s, code
    -- A trigger can also derive the name from that of its table.
    WHERE CASE WHEN triggered_table = owner THEN source ~ $re$pg_get_serial_sequence\s*\(\s*[^'\s]|('|%[si])_id_seq"?'$re$ END
        OR CASE WHEN strpos(source, name) > 0 THEN source ~* by_name END
        OR CASE WHEN strpos(source, 'pg_get_serial_sequence') > 0 AND owner IS NOT NULL THEN source ~* by_table END
    UNION
    SELECT s.oid, classid, objid FROM sequences s
    JOIN pg_depend ON (refclassid, refobjid, deptype) = ('pg_class'::regclass, s.oid, 'n')
    WHERE NOT EXISTS (
        SELECT FROM pg_attrdef d
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
        JOIN pg_type t ON t.oid = atttypid AND typcategory = 'N'
        WHERE (d.tableoid, d.oid) = (classid, objid) AND pg_get_expr(adbin, adrelid) ~ $re$^nextval\('([^']|'')*'::regclass\)$$re$)
)
SELECT jsonb_build_object('sequence', oid::regclass::text, 'object', pg_describe_object(classid, objid, 0)) FROM uses ORDER BY 1
