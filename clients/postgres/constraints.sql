-- Lists the conditions that an id must meet in the column $2 of the table $1, as a shard with a range or a
-- remainder of its own has them. Each row is one JSON object. The query needs the search_path pg_catalog.

WITH key AS (
    SELECT attrelid::regclass AS relation, attname AS column_name, attnum AS number, atttypid AS type_id,
        format_type(atttypid, atttypmod) AS type_name
    FROM pg_attribute WHERE (attrelid, attname) = ($1::regclass, $2::name)
), partitions AS (
    SELECT inhrelid, inhrelid = partdefid AS is_default, coalesce(pg_get_partition_constraintdef(inhrelid), 'true') AS condition
    FROM key JOIN pg_partitioned_table ON (partrelid, partnatts, partattrs[0]) = (relation, 1, number)
    JOIN pg_inherits ON inhparent = partrelid
), rules (name, condition, hint, is_advice) AS (
    -- The cast of the id to the column's type tests a domain.
    SELECT 'type ' || type_name, 'true', 'if no code relies on it, drop the constraint of that domain', false
    FROM key JOIN pg_type t ON t.oid = type_id AND typtype = 'd'
    UNION ALL
    SELECT format('constraint %I', conname), pg_get_expr(conbin, conrelid),
        format('if no code relies on it, run ALTER TABLE %s DROP CONSTRAINT %I;', relation, conname), false
    FROM key JOIN pg_constraint ON (conrelid, contype, conkey) = (relation, 'c', ARRAY[number])
    UNION ALL
    SELECT 'partitioning', string_agg(condition, ' OR '), 'create partitions for the ids from there on', false
    FROM partitions HAVING count(*) > 0
    UNION ALL
    SELECT 'default partition', format('NOT (%s)', condition), 'create partitions for the ids from there on', true
    FROM partitions WHERE is_default AND EXISTS (SELECT FROM partitions WHERE NOT is_default)
    UNION ALL
    -- A narrower foreign key is a new problem only if it can hold the ids so far.
    SELECT format('reference from %s.%I', conrelid::regclass, attname),
        format('%1$I <= %2$s OR (SELECT max(%1$I) > %2$s FROM %3$s) IS TRUE', column_name, max_value, relation),
        format('run ALTER TABLE %s ALTER %I TYPE bigint;', conrelid::regclass, attname), false
    -- pg_constraint has no index on confrelid, but a foreign key depends on the column that it refers to.
    FROM key JOIN pg_depend ON (refclassid, refobjid, refobjsubid, classid, deptype)
        = ('pg_class'::regclass, relation, number, 'pg_constraint'::regclass, 'n')
    JOIN pg_constraint c ON c.oid = objid AND confrelid = relation AND conparentid = 0
    JOIN pg_attribute ON (attrelid, attnum) = (conrelid, conkey[array_position(confkey, number)])
    JOIN (VALUES ('smallint'::regtype, 32767), ('integer', 2147483647)) AS types (type, max_value) ON type = atttypid
    WHERE atttypid <> type_id
)
SELECT jsonb_build_object('name', name, 'condition', condition, 'type', type_name, 'hint', hint, 'is_advice', is_advice)
FROM rules, key
