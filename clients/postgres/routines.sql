-- Lists the routines in the schema highwater whose names are in the array $1, and its domains, each with a
-- digest of its definition. Each row is one JSON object. The query needs the search_path pg_catalog, and no privilege.

SELECT jsonb_build_object(
    'signature', format('%s(%s)', proname, oidvectortypes(proargtypes)),
    'digest', concat_ws(' ',
        to_hex(hashtextextended(concat_ws(' ', prosrc, lanname, provolatile, proisstrict, prosecdef, proconfig,
            -- Only one role can write the registers and read the token.
            prosecdef AND prorettype <> 'event_trigger'::regtype AND proowner <> installer) COLLATE "C", 0)),
        -- A restore can change the parentheses and the layout of a parsed body.
        to_hex(hashtextextended(translate(pg_get_function_sqlbody(p.oid), E'() \n', '') COLLATE "C", 0))),
    'script_release', CASE WHEN proname = 'release' THEN substring(pg_get_function_sqlbody(p.oid) FROM '[0-9.]+') END,
    'is_accepted', proname IN ('band', 'floors', 'is_shard', 'settings')
        -- The owner may replace the function of release 0.6.0 with the inlined one.
        OR proname = 'next_id' AND pg_get_function_sqlbody(p.oid) ~ 'highwater\.planned_location\(' IS TRUE)
FROM pg_proc p
JOIN pg_namespace n ON n.oid = pronamespace AND nspname = 'highwater'
JOIN pg_language l ON l.oid = prolang
LEFT JOIN LATERAL (SELECT proowner FROM pg_proc WHERE (proname, pronamespace) = ('take_from_buffer', n.oid) LIMIT 1) AS o (installer) ON true
WHERE proname = ANY ($1::text[])
UNION ALL
SELECT jsonb_build_object('signature', typname, 'is_accepted', false, 'digest', (
    SELECT concat_ws(' ', count(*), to_hex(hashtextextended(
        translate(string_agg(pg_get_constraintdef(c.oid), '' ORDER BY conname), '() ', '') COLLATE "C", 0)))
    FROM pg_constraint c WHERE contypid = t.oid))
FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace AND nspname = 'highwater'
WHERE typname IN ('inspector', 'permit')
