-- Lists the conditions that an id must meet in the keys whose tables are in the array $1 and whose columns are in the
-- array $2, as a shard with a range or a remainder of its own has them. Each row is one JSON object. The query needs
-- the search_path pg_catalog.

-- A migration outdates the catalog's statistics. This setting and OFFSET 0 make each join an index lookup.
SET LOCAL enable_seqscan = off;

SELECT jsonb_build_object('relation_oid', relation::oid::bigint, 'column', column_name,
    'name', name, 'condition', condition, 'type', type_name, 'hint', hint, 'is_advice', is_advice)
FROM unnest($1::oid[], $2::name[]) AS keys (relation_oid, column_name), LATERAL (
    SELECT attrelid::regclass AS relation, attnum AS number, atttypid AS type_id, format_type(atttypid, atttypmod) AS type_name
    FROM pg_attribute WHERE (attrelid, attname) = (relation_oid, column_name) OFFSET 0
) AS key, LATERAL (
    WITH partitions AS (
        SELECT inhrelid = partdefid AS is_default, coalesce(pg_get_partition_constraintdef(inhrelid), 'true') AS condition
        FROM pg_partitioned_table JOIN pg_inherits ON inhparent = partrelid
        WHERE (partrelid, partnatts, partattrs[0]) = (relation, 1, number))
    -- The cast of the id to the column's type tests a domain.
    SELECT 'type ' || type_name, 'true', 'if no code relies on it, drop the constraint of that domain', false
    FROM pg_type t WHERE t.oid = type_id AND typtype = 'd'
    UNION ALL
    SELECT format('constraint %I', conname), pg_get_expr(conbin, conrelid),
        format('if no code relies on it, run ALTER TABLE %s DROP CONSTRAINT %I;', relation, conname), false
    FROM pg_constraint WHERE (conrelid, contype, conkey) = (relation, 'c', ARRAY[number])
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
    FROM (SELECT classid, objid, deptype FROM pg_depend
            WHERE (refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, relation, number) OFFSET 0) AS dependents,
        LATERAL (SELECT conrelid, conkey, confkey FROM pg_constraint
            WHERE oid = objid AND confrelid = relation AND conparentid = 0 OFFSET 0) AS c,
        LATERAL (SELECT attname, atttypid FROM pg_attribute
            WHERE (attrelid, attnum) = (conrelid, conkey[array_position(confkey, number)]) OFFSET 0) AS a
    JOIN (VALUES ('smallint'::regtype, 32767), ('integer', 2147483647)) AS types (type, max_value) ON type = atttypid
    WHERE (classid, deptype) = ('pg_constraint'::regclass, 'n') AND atttypid <> type_id
) AS rules (name, condition, hint, is_advice)
