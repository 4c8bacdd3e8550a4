-- Lists the foreign keys and the indexes that matter for a key. Each row is one JSON object about one table. The query
-- needs the search_path pg_catalog, and locks no table.

WITH pairs AS (
    SELECT conrelid, confrelid, conparentid, own.attname AS column_name, own.atttypid AS type_id,
        target.attname AS target_name, target.atttypid AS target_type_id
    FROM pg_constraint, unnest(conkey, confkey) AS numbers (own_number, target_number), pg_attribute own, pg_attribute target
    WHERE contype = 'f' AND (own.attrelid, own.attnum) = (conrelid, own_number)
        AND (target.attrelid, target.attnum) = (confrelid, target_number)
)
SELECT jsonb_build_object('fact', 'foreign_key', 'relation_oid', conrelid::bigint, 'column', column_name) FROM pairs
UNION ALL
SELECT jsonb_build_object('fact', 'narrow_reference', 'relation_oid', confrelid::bigint, 'column', target_name,
    'name', format('%s.%I', conrelid::regclass, column_name), 'max_value', max_value)
FROM pairs JOIN (VALUES ('smallint'::regtype, 32767), ('integer', 2147483647)) AS types (type, max_value) ON type = type_id
WHERE type_id <> target_type_id AND conparentid = 0
UNION ALL
-- A partition is listed under its table. A smaller table costs too little to need an index.
SELECT jsonb_build_object('fact', 'large_table', 'relation_oid', coalesce(pg_partition_root(c.oid), c.oid)::oid::bigint,
    'indexed', ARRAY(SELECT attname FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0])
        WHERE indrelid = c.oid AND indisvalid AND indpred IS NULL))
FROM pg_class c WHERE relkind = 'r' AND reltuples >= 10000
