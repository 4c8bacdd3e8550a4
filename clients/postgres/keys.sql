-- Lists the integer keys of the tables in the array $1, or of all tables if it is null, and the source
-- of their ids. A column that the array $2 names as SCHEMA.TABLE.COLUMN is always a key. For all tables, the
-- query also lists each sequence that belongs to no key. Each row is one JSON object.
--
-- `highwater postgres` runs this query before it has installed anything, and the guard runs it as the
-- function highwater.keys, so both apply the same rules. It needs the search_path pg_catalog, and locks
-- no table. crates/shards/src/sql.rs fills in the pattern in braces.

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
), table_keys AS MATERIALIZED (
    SELECT oid, relname, relkind, relowner, attname, attinhcount, names, expression, max_value, owned_sequence,
        substring(expression FROM $re$^\(*{next_id_call}::[a-z:) ]*$$re$) AS shared_sequence,
        CASE WHEN attidentity <> '' THEN owned_sequence
            WHEN expression ~ $re$^nextval\('([^']|'')*'::regclass\)$$re$ THEN used_sequence END AS source,
        -- The name is resolved at each call, normally in the table's schema or in public.
        (SELECT s.oid FROM pg_class s JOIN pg_namespace n ON n.oid = s.relnamespace,
            substring(expression FROM $re$^nextval\(\('([^']*)'::[a-z ]*\)::regclass\)$$re$) AS name
        WHERE expression ~ '^nextval\(\(' AND s.relkind = 'S' AND (name = format('%I.%I', nspname, s.relname)
            OR name = quote_ident(s.relname) AND nspname IN (names[1], 'public'))
        ORDER BY nspname = 'public' LIMIT 1) AS late_sequence
    FROM columns
    WHERE owned_sequence IS NOT NULL OR expression ~ 'nextval|next_id'
        OR attinhcount = 0 AND (primary_key_columns = 1 OR primary_key_columns > 1 AND expression ~ '\w\(')
        OR concat_ws('.', names[1], names[2], attname) IN (SELECT unnest($2::text[]))
        -- A framework names a sequence after its column, also in a composite key.
        OR $1::oid[] IS NULL AND attinhcount = 0 AND expression IS NULL
            AND lower(concat_ws('_', relname, attname, 'seq')) IN (SELECT lower(s.relname) FROM pg_class s WHERE s.relkind = 'S')
), all_keys AS MATERIALIZED (
    SELECT *, coalesce(source, late_sequence, CASE WHEN expression ~ '\w\(' IS NOT TRUE THEN owned_sequence END) AS sequence_id
    FROM table_keys
), keys AS (
    SELECT * FROM all_keys
    UNION ALL
    SELECT c.oid, relname, relkind, relowner, '', 0, ARRAY[nspname, relname]::text[], NULL, max_value, NULL, NULL, NULL, NULL, c.oid
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace AND nspname !~ '^(pg_.*|information_schema|highwater)$'
    LEFT JOIN (SELECT used_sequence, min(max_value) AS max_value FROM columns GROUP BY 1) AS users ON used_sequence = c.oid
    WHERE $1::oid[] IS NULL AND relkind = 'S' AND c.oid NOT IN (SELECT sequence_id FROM all_keys WHERE sequence_id IS NOT NULL)
)
SELECT jsonb_build_object(
    'relation', k.oid::regclass::text,
    'relation_oid', k.oid::bigint,
    'schema', names[1],
    'table', names[2],
    'column', k.attname,
    'max_value', least(max_value, 9223372036854775807),
    'is_inherited', attinhcount > 0,
    'is_foreign', k.relkind = 'f',
    'is_partitioned', k.relkind = 'p',
    'is_in_expression', k.relkind = 'S' AND EXISTS (SELECT FROM pg_depend
        WHERE (classid, refclassid, refobjid) = ('pg_attrdef'::regclass, 'pg_class'::regclass, k.oid)),
    'other_owner', CASE WHEN NOT pg_has_role(k.relowner, 'USAGE') THEN k.relowner::regrole::text END,
    'sequence', coalesce(shared_sequence, sequence_id::regclass::text),
    'sequence_schema', nspname,
    'sequence_name', s.relname,
    'sequence_oid', s.oid::bigint,
    'sequence_min', seqmin,
    'sequence_start', seqstart,
    'sequence_max', seqmax,
    'sequence_increment', seqincrement,
    'owns_sequence', (owned_sequence = sequence_id) IS TRUE,
    -- highwater.restore_sequence creates the sequence again from this text.
    'sequence_definition', CASE WHEN $1::oid[] IS NULL AND s.oid IS NOT NULL THEN jsonb_strip_nulls(jsonb_build_object(
        'type', seqtypid::regtype::text,
        'cache', seqcache,
        'is_unlogged', s.relpersistence = 'u',
        'comment', obj_description(s.oid, 'pg_class'),
        'owner', s.relowner::regrole::text,
        'is_owned', owning.attnum IS NOT NULL,
        'identity', nullif(owning.attidentity, ''),
        'grants', (SELECT jsonb_agg(jsonb_build_object('role', CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
            'name', privilege_type, 'is_grantable', is_grantable)) FROM aclexplode(s.relacl) WHERE grantee <> s.relowner),
        'roles_without_select', (SELECT jsonb_agg(r.oid::regrole::text ORDER BY rolname) FROM pg_roles r WHERE CASE
            WHEN rolname ~ '^pg_' OR has_sequence_privilege(r.oid, s.oid, 'SELECT') THEN false
            WHEN owning.attrelid IS NOT NULL THEN has_table_privilege(r.oid, owning.attrelid, 'SELECT')
            ELSE EXISTS (SELECT FROM all_keys t WHERE t.sequence_id = s.oid AND has_table_privilege(r.oid, t.oid, 'SELECT')) END),
        'roles_without_usage', (SELECT jsonb_agg(r.oid::regrole::text ORDER BY rolname) FROM pg_roles r WHERE CASE
            WHEN owning.attidentity <> '' OR rolname ~ '^pg_' OR has_sequence_privilege(r.oid, s.oid, 'USAGE, UPDATE') THEN false
            WHEN owning.attrelid IS NOT NULL THEN has_any_column_privilege(r.oid, owning.attrelid, 'INSERT')
            -- All keys of one sequence must report the same definition.
            ELSE EXISTS (SELECT FROM all_keys t WHERE t.sequence_id = s.oid AND has_any_column_privilege(r.oid, t.oid, 'INSERT')) END)))::text END,
    'source', CASE
        WHEN shared_sequence IS NOT NULL THEN 'highwater'
        WHEN EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid IN (k.oid, sequence_id) AND deptype = 'e')
            THEN 'extension'
        WHEN concat(obj_description(sequence_id, 'pg_class'), obj_description(k.oid, 'pg_class')) ~* 'highwater: *local'
            THEN CASE WHEN sequence_id IS NULL THEN 'marked_table' ELSE 'marked' END
        WHEN k.relname IN ('__drizzle_migrations', 'adonis_schema', 'aerich', 'databasechangeloglock', 'django_migrations',
            'flyway_schema_history', 'goose_db_version', 'knex_migrations', 'knex_migrations_lock', 'mikro_orm_migrations',
            'pgmigrations', 'schema_migrations', 'schemaversions', 'south_migrationhistory', 'typeorm_migrations') THEN 'migrations'
        -- Laravel, TypeORM and db-migrate use a name that an application could use too.
        WHEN k.relname = 'migrations' AND ARRAY(
            SELECT a.attname::text FROM pg_attribute a WHERE attrelid = k.oid AND attnum > 0 AND NOT attisdropped ORDER BY 1
        ) IN ('{batch, id, migration}', '{id, name, timestamp}', '{id, name, run_on}') THEN 'migrations'
        WHEN sequence_id IS NULL AND expression ~ '\w\(' THEN 'function'
        WHEN sequence_id IS NULL THEN 'application'
        WHEN seqcycle OR seqincrement < 0 OR seqmax < 1 THEN 'unsupported'
        WHEN late_sequence IS NOT NULL THEN 'late_bound'
        WHEN source IS NULL THEN 'named'
        ELSE 'local'
    END)
FROM keys k
LEFT JOIN pg_sequence ON seqrelid = sequence_id
LEFT JOIN pg_class s ON s.oid = sequence_id
LEFT JOIN pg_namespace n ON n.oid = s.relnamespace
LEFT JOIN LATERAL (
    SELECT attrelid, attnum, attidentity FROM pg_depend JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
    WHERE (classid, objid, refclassid) = ('pg_class'::regclass, s.oid, 'pg_class'::regclass) LIMIT 1
) AS owning ON true
-- pg_repack and pg-osc log the changes to a table while they rebuild it.
WHERE NOT (names[1] = 'repack' AND names[2] ~ '^(log|table)_[0-9]+$' OR names[2] ~ '^pgosc_(at|st)_')
ORDER BY names, attinhcount, k.oid, k.attname
