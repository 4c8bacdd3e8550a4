-- Returns the ends of the latest ranges of the buffer of the sequence $1, whether or not they are still valid.
-- It reads the registers of release 0.7.0 too, and needs no routine. See "Buffers" in highwater.sql.

-- Without the buffer's lock, the spare range could become the current one between two reads.
SELECT 0 FROM pg_advisory_xact_lock(hashtextextended('highwater buffer ' || $1::text, 0));

WITH registers AS (
    SELECT register, pg_sequence_last_value(seqrelid)::numeric AS value, seqincrement AS increment
    FROM unnest('{counter, last, spare_first, spare_last}'::text[]) AS register
    JOIN pg_class c ON relname = (register || '_' || to_hex(hashtextextended($1::text COLLATE "C", 0)))::name
        AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'highwater')
    JOIN pg_sequence ON seqrelid = c.oid
), ends (id) AS (
    SELECT abs(value) FROM registers WHERE register IN ('last', 'spare_first') AND value <> -1
    UNION ALL
    SELECT value FROM registers WHERE register = 'spare_last'
    UNION ALL
    -- The low 32 bits of a seal are set, so those of the register give the size of the range.
    SELECT abs(f.value) + (4294967295 - (l.value::bigint & 4294967295) - 1)::numeric * c.increment
    FROM registers f, registers l, registers c
    WHERE (f.register, l.register, c.register) = ('spare_first', 'spare_last', 'counter') AND l.value < -1
)
SELECT id FROM ends WHERE id BETWEEN 1 AND 9223372036854775807
