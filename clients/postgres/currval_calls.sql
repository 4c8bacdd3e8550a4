-- Lists the calls of currval that may be wrong, in the objects of stored_code.sql whose numbers are in the array $1.
-- Each row is one JSON object. The query needs the search_path pg_catalog.
--
-- crates/shards/src/read/currval.rs fills in the names in braces. It ignores a name that the code computes, except for
-- that of a trigger's table.

{overloads}, objects AS MATERIALIZED (
    SELECT pg_describe_object(classid, objid, 0) AS object, classid, relation, body, source, is_bound,
        -- A name is resolved at each call, normally through the function's own path or in the object's schema.
        coalesce(own_path, '{}') || n.oid::regnamespace::text AS path,
        own_path IS NULL OR own_path && ARRAY(SELECT pronamespace::regnamespace::text FROM overloads) AS finds_overload
    FROM ({stored_code}) AS code
    LEFT JOIN unnest(settings) AS setting ON setting ^@ 'search_path='
    CROSS JOIN string_to_array(substring(setting FROM '=(.*)'), ', ') AS own_path
    JOIN pg_namespace n ON n.oid = coalesce(schema, (SELECT relnamespace FROM pg_class WHERE oid = relation)) AND nspname !~ '^pg_'
    WHERE objid = ANY ($1::oid[])
), lookups AS MATERIALIZED (
    -- A trigger's function is listed on its own too, but only the trigger knows its table.
    SELECT object, path, triggered_table, found[2] AS table_argument, found[3] AS column_name
    FROM objects,
        LATERAL (VALUES (source, NULL), (CASE WHEN classid = 'pg_trigger'::regclass THEN body END, relation)) AS texts (code, triggered_table),
        regexp_matches(regexp_replace(code, $re$('[^']*')|--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/$re$, '\1', 'g'), $re$(
            (?:\mcoalesce \s* \( \s*)? (?:pg_catalog\.)? \mcurrval \s* \( (?:[\s(]|cast)*
            (?:pg_catalog\.)? pg_get_serial_sequence \s* \( ((?:[^(),] | \([^()]*\))*) , \s* '+ ([^']+) '+
            (?:[\s)] | ::[\w.]+ | as\s+[\w.]+)* (?:, \s* (?:pg_catalog\.)? lastval)?
        )$re$, 'gix') AS found,
        LATERAL (SELECT finds_overload AND found[1] !~* 'pg_catalog\.currval|regclass') AS call (reaches_overload)
    WHERE CASE
        -- Highwater's currval(text) fails for null, but a user's own may accept it.
        WHEN reaches_overload THEN NOT EXISTS (SELECT FROM overloads WHERE NOT is_installed)
        -- PostgreSQL's function returns null, which is harmless if the code falls back on lastval.
        ELSE found[1] !~* '^coalesce.*lastval$'
    END
), tables (object, relation, column_name) AS (
    SELECT object, triggered_table, column_name FROM lookups
    WHERE triggered_table IS NOT NULL AND table_argument ~* '\mtg_(table_name|relname|relid)\M'
        -- Any other word may be part of another table's name.
        AND regexp_replace(table_argument, '\mtg_\w+|%[is]|::\w+|\w+\s*\(', '', 'gi') !~ '\w'
    UNION
    SELECT object, c.oid, column_name
    FROM lookups, parse_ident(substring(table_argument FROM $re$^\s*'+({qualified_name})'+(?:::\w+)?\s*$$re$)) AS names, LATERAL (
        SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE relname = names[cardinality(names)]::name AND (cardinality(names) = 1 OR nspname = names[1]::name)
        ORDER BY array_position(path, n.oid::regnamespace::text) FETCH FIRST ROW WITH TIES) AS c
    WHERE triggered_table IS NULL
)
SELECT jsonb_build_object('call', 'lookup', 'object', object, 'relation_oid', relation::bigint, 'column', column_name) FROM tables
UNION
-- PostgreSQL's currval would have bound this name to one sequence.
SELECT jsonb_build_object('call', 'unclear_name', 'object', object, 'name', found[1])
FROM objects, regexp_matches(source, $re$\.currval\('({qualified_name})'::text\)$re$, 'g') AS found, parse_ident(found[1]) AS names
WHERE is_bound AND 1 <> (
    SELECT count(*) FROM (
        SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE relkind = 'S' AND relpersistence <> 't' AND relname = names[cardinality(names)]::name
            AND (cardinality(names) = 1 OR nspname = names[1]::name)
        LIMIT 2) AS sequences)
