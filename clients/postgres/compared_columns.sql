-- Lists the columns of the table $1 that show whether two shards store the same row. Each row is a name as a JSON
-- string. A migration runs at another time on each shard, so the query omits dates and times, including their domains,
-- arrays and ranges. It also omits generated columns, which follow from the others. It needs the search_path pg_catalog.
--
-- If a foreign key has an id of the table as its default, a migration has seeded that row on every shard. The query then
-- omits UUIDs too, which each shard has generated for itself.

WITH RECURSIVE types (name, type_id) AS (
    SELECT attname, atttypid FROM pg_attribute
    WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    UNION ALL
    SELECT name, inner_id FROM types JOIN pg_type t ON t.oid = type_id, LATERAL (
        VALUES (typbasetype), (typelem), ((SELECT rngsubtype FROM pg_range WHERE type_id IN (rngtypid, rngmultitypid)))
    ) AS inner_types (inner_id)
    WHERE inner_id <> 0
), seeded (is_seeded) AS (
    SELECT EXISTS (SELECT FROM pg_constraint JOIN pg_attrdef ON adrelid = conrelid AND conkey = ARRAY[adnum]
        WHERE confrelid = $1::regclass
            -- CASE keeps the planner from decompiling, and thus locking, the defaults of unrelated tables.
            AND CASE WHEN adrelid = conrelid THEN pg_get_expr(adbin, adrelid) END ~ $re$^'?[0-9]+('::[a-z]+)?$$re$)
)
SELECT to_json(name) FROM types JOIN pg_type t ON t.oid = type_id, seeded
GROUP BY name HAVING NOT bool_or(typcategory = 'D' OR is_seeded AND type_id = 'uuid'::regtype) ORDER BY name
