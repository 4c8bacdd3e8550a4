-- Returns whether indexes can supply the rows of the table $1 in both orders of its column $2, as a JSON boolean. The
-- query of a table covers its partitions and children, so each of them needs such an index unless it is empty. The query
-- needs the search_path pg_catalog.

-- A migration outdates the catalog's statistics. This setting and the subqueries make each join an index lookup.
SET LOCAL enable_seqscan = off;

WITH RECURSIVE tables (relation) AS (
    SELECT $1::regclass::oid
    UNION
    SELECT unnest(ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = relation)) FROM tables
)
SELECT to_json(bool_and(
    -- A foreign table has rows, but no size.
    pg_relation_size(relation) = 0 AND (SELECT relkind <> 'f' FROM pg_class WHERE oid = relation)
    OR EXISTS (SELECT FROM pg_index i WHERE indrelid = relation AND indisvalid AND indpred IS NULL
        AND (SELECT attname = $2::name FROM pg_attribute WHERE (attrelid, attnum) = (relation, indkey[0]))
        AND (SELECT amname = 'btree' AND opfname IN ('integer_ops', 'numeric_ops')
            FROM pg_opclass c JOIN pg_opfamily f ON f.oid = opcfamily JOIN pg_am a ON a.oid = opcmethod WHERE c.oid = indclass[0])
        -- These are ASC NULLS LAST and DESC NULLS FIRST, the orders of a plain ORDER BY.
        AND indoption[0] IN (0, 3)
        -- If rows were updated before the index was built, the planner ignores it while an older transaction runs.
        AND NOT (indcheckxmin AND age(i.xmin) BETWEEN 0 AND age(pg_snapshot_xmin(pg_current_snapshot())::xid))
        OFFSET 0)))
FROM tables
