-- Lists the foreign keys and the indexes that matter for a key. Each row is one JSON object about one table. The query
-- needs the search_path pg_catalog, and locks no table.

WITH RECURSIVE pairs AS MATERIALIZED (
    SELECT conrelid, confrelid, conparentid, own.attname AS column_name, own.atttypid AS type_id, target.attname AS target_name
    FROM pg_constraint, unnest(conkey, confkey) AS numbers (own_number, target_number), pg_attribute own, pg_attribute target
    WHERE contype = 'f' AND (own.attrelid, own.attnum) = (conrelid, own_number)
        AND (target.attrelid, target.attnum) = (confrelid, target_number)
), narrow (target_oid, target_name, name, max_value) AS (
    -- A domain has the output function of its base type.
    SELECT confrelid, target_name, format('%s.%I', conrelid::regclass, column_name), max_value
    FROM pairs JOIN pg_type t ON t.oid = type_id
    JOIN (VALUES ('int2out'::regproc, 32767), ('int4out', 2147483647)) AS types (output, max_value) ON output = typoutput
    WHERE conparentid = 0
    UNION
    -- The column also stores the ids of each key that its target refers to.
    SELECT confrelid, pairs.target_name, name, max_value
    FROM narrow JOIN pairs ON (conrelid, column_name) = (target_oid, narrow.target_name) AND conparentid = 0
)
SELECT jsonb_build_object('fact', 'foreign_key', 'relation_oid', conrelid::bigint, 'column', column_name) FROM pairs
UNION ALL
SELECT jsonb_build_object('fact', 'narrow_reference', 'relation_oid', target_oid::bigint, 'column', target_name,
    'name', name, 'max_value', max_value)
FROM narrow
UNION ALL
-- A partition is listed under its table. A smaller table costs too little to need an index.
SELECT jsonb_build_object('fact', 'large_table', 'relation_oid', coalesce(pg_partition_root(c.oid), c.oid)::oid::bigint,
    'indexed', ARRAY(SELECT attname FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0])
        WHERE indrelid = c.oid AND indisvalid AND indpred IS NULL))
FROM pg_class c WHERE relkind = 'r' AND reltuples >= 10000
