-- Lists the integer keys of the tables in the array $1, or of all tables if it is null, and the source
-- of their ids. Each row is one JSON object.
--
-- `highwater postgres` runs this query before it has installed anything, and the guard runs it as the
-- function highwater.keys, so both apply the same rules. It needs the search_path pg_catalog, and locks
-- no table. src/postgres/sql.rs fills in the pattern in braces.

WITH columns AS MATERIALIZED (
    SELECT c.oid, c.relname, c.relkind, c.relowner, attname, attidentity, attinhcount,
        -- A partition belongs to the key of its table, even if it has its own sequence.
        (pg_identify_object_as_address('pg_class'::regclass, coalesce(pg_partition_root(c.oid), c.oid), 0)).object_names AS names,
        pg_get_expr(adbin, 0) AS expression,
        CASE typoutput WHEN 'int2out'::regproc THEN 32767 WHEN 'int4out'::regproc THEN 2147483647
            WHEN 'numeric_out'::regproc THEN trunc(10.0 ^ (modifier / 65536 - modifier % 65536)) - 1 -- Precision minus scale.
        END AS max_value,
        (SELECT min(cardinality(conkey)) FROM pg_constraint
            WHERE conrelid = c.oid AND contype = 'p' AND attnum = ANY (conkey)) AS primary_key_columns,
        (SELECT min(objid) FROM pg_depend JOIN pg_sequence ON seqrelid = objid
            WHERE (classid, refclassid, refobjid, refobjsubid) = ('pg_class'::regclass, 'pg_class'::regclass, c.oid, attnum)
                AND (deptype = 'i') = (attidentity <> '')) AS owned_sequence,
        (SELECT min(refobjid) FROM pg_depend JOIN pg_sequence ON seqrelid = refobjid
            WHERE (classid, objid, refclassid) = ('pg_attrdef'::regclass, d.oid, 'pg_class'::regclass)) AS used_sequence
    FROM pg_class c
    JOIN pg_namespace n ON n.oid = relnamespace AND nspname !~ '^(pg_.*|information_schema|highwater)$'
    JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    JOIN pg_type t ON t.oid = atttypid AND typoutput = ANY ('{int2out, int4out, int8out, numeric_out}'::regproc[])
    LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum)
    CROSS JOIN LATERAL (SELECT nullif(greatest(atttypmod, typtypmod), -1) - 4) AS m (modifier)
    WHERE relkind IN ('r', 'p', 'f') AND ($1::oid[] IS NULL OR c.oid = ANY ($1::oid[]))
), keys AS MATERIALIZED (
    SELECT *,
        substring(expression FROM $re$^\(*{next_id_call}::[a-z:) ]*$$re$) AS shared_sequence,
        CASE WHEN attidentity <> '' THEN owned_sequence
            WHEN expression ~ $re$^nextval\('([^']|'')*'::regclass\)$$re$ THEN used_sequence END AS source
    FROM columns
    WHERE owned_sequence IS NOT NULL OR expression ~ 'nextval|next_id'
        OR attinhcount = 0 AND (primary_key_columns = 1 OR primary_key_columns > 1 AND expression ~ '\w\(')
)
SELECT jsonb_build_object(
    'relation', k.oid::regclass::text,
    'schema', names[1],
    'table', names[2],
    'column', attname,
    'max_value', least(max_value, 9223372036854775807),
    'is_inherited', attinhcount > 0,
    'is_foreign', k.relkind = 'f',
    'other_owner', CASE WHEN NOT pg_has_role(k.relowner, 'USAGE') THEN k.relowner::regrole::text END,
    'sequence', coalesce(shared_sequence, source::regclass::text),
    'sequence_schema', nspname,
    'sequence_name', s.relname,
    'source', CASE
        WHEN shared_sequence IS NOT NULL THEN 'highwater'
        WHEN source IS NULL AND expression ~ '\w\(' THEN 'function'
        WHEN source IS NULL AND owned_sequence IS NOT NULL THEN 'unused_sequence'
        WHEN source IS NULL THEN 'application'
        WHEN EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid IN (k.oid, source) AND deptype = 'e')
            THEN 'extension'
        WHEN concat(obj_description(source, 'pg_class'), obj_description(k.oid, 'pg_class')) ~* 'highwater: *local' THEN 'marked'
        WHEN k.relname IN ('__drizzle_migrations', 'adonis_schema', 'aerich', 'django_migrations', 'goose_db_version',
            'knex_migrations', 'knex_migrations_lock', 'mikro_orm_migrations', 'pgmigrations', 'schema_migrations',
            'schemaversions', 'south_migrationhistory', 'typeorm_migrations') THEN 'migrations'
        -- Laravel, TypeORM and db-migrate use a name that an application could use too.
        WHEN k.relname = 'migrations' AND ARRAY(
            SELECT a.attname::text FROM pg_attribute a WHERE attrelid = k.oid AND attnum > 0 AND NOT attisdropped ORDER BY 1
        ) IN ('{batch, id, migration}', '{id, name, timestamp}', '{id, name, run_on}') THEN 'migrations'
        WHEN seqcycle OR seqincrement < 0 OR seqmax < 1 THEN 'unsupported'
        ELSE 'local'
    END)
FROM keys k
LEFT JOIN pg_sequence ON seqrelid = source
LEFT JOIN pg_class s ON s.oid = source
LEFT JOIN pg_namespace n ON n.oid = s.relnamespace
ORDER BY names, attinhcount, k.oid, attname
