-- Lists the ends of the latest ranges of the buffers of the names in the array $1, whether or not they are still valid.
-- Each row is one JSON object. The caller must hold the locks of those buffers.
--
-- It reads the registers of release 0.7.0 too, and needs no routine. See "Buffers" in highwater.sql.

SELECT json_build_object('fact', 'held', 'sequence', name, 'id', id) FROM unnest($1::text[]) AS name, LATERAL (
    SELECT min(value) FILTER (WHERE register = 'last') AS last,
        min(value) FILTER (WHERE register = 'spare_first') AS spare_first,
        min(value) FILTER (WHERE register = 'spare_last') AS spare_last,
        min(increment) FILTER (WHERE register = 'counter') AS increment
    -- A migration outdates the catalog's statistics. OFFSET 0 makes each join an index lookup.
    FROM unnest('{counter, last, spare_first, spare_last}'::text[]) AS register,
        LATERAL (SELECT oid FROM pg_class WHERE relname = (register || '_' || to_hex(hashtextextended(name COLLATE "C", 0)))::name
            AND relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = 'highwater') OFFSET 0) AS c,
        LATERAL (SELECT pg_sequence_last_value(seqrelid)::numeric AS value, seqincrement AS increment
            FROM pg_sequence WHERE seqrelid = c.oid OFFSET 0) AS s
) AS registers, unnest(ARRAY[
    abs(nullif(last, -1)),
    abs(nullif(spare_first, -1)),
    spare_last,
    -- The low 32 bits of a seal are set, so those of the register give the size of the range.
    CASE WHEN spare_last < -1 THEN abs(spare_first) + (4294967295 - (spare_last::bigint & 4294967295) - 1)::numeric * increment END
]) AS id
WHERE id BETWEEN 1 AND 9223372036854775807
