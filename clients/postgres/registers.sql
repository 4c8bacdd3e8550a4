-- Lists the sequences that the schema highwater must have for the buffers of the names in the array $1, and
-- whether each is as `highwater postgres convert` creates it. Each row is one JSON object. The query needs the
-- search_path pg_catalog, and no privilege.

WITH routines AS MATERIALIZED (
    SELECT proname, proowner FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace AND nspname = 'highwater'
    WHERE proname IN ('take_from_buffer', 'fingerprint_of')
), expected (sequence_name, register, name, min_value) AS (
    SELECT name, register, register || '_' || to_hex(hashtextextended(name COLLATE "C", 0)), -9223372036854775807
    FROM unnest($1::text[]) AS name, unnest('{counter, ticket, last, spare_first, spare_last, origin, stamp}'::text[]) AS register
    UNION ALL
    SELECT NULL, name, name, CASE WHEN name IN ('calls', 'discards') THEN 1 ELSE 0 END
    FROM unnest('{calls, cause, dialed_ms, discards, failed_ms, failing_since_ms, gave_up_ms, last_id, logged_id, node,
        unanswered_ms}'::text[]) AS name
    -- Release 0.6.0 has no buffers.
    WHERE EXISTS (SELECT FROM routines)
)
SELECT jsonb_build_object('sequence', sequence_name, 'register', register, 'increment', greatest(seqincrement, 0),
    'is_intact', (seqmin <= min_value AND seqmax = 9223372036854775807 AND (seqincrement = 1 OR register = 'counter')
        AND NOT EXISTS (SELECT FROM routines
            WHERE proname = 'take_from_buffer' AND NOT has_sequence_privilege(proowner, seqrelid, 'UPDATE'))) IS TRUE)
FROM expected
LEFT JOIN pg_class c ON relname = name AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'highwater')
LEFT JOIN pg_sequence ON seqrelid = c.oid
-- Release 0.7.0 lacks these.
WHERE register NOT IN ('ticket', 'unanswered_ms') OR EXISTS (SELECT FROM routines WHERE proname = 'fingerprint_of')
