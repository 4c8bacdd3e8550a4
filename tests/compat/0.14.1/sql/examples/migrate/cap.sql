-- Caps each sequence in highwater.plan, so that its last block ends within its limit in margins.json, the output of
-- `highwater sequence import --margin N --json`. Fails if a sequence has no limit there, or has already passed it.
-- See docs/guide/migrate.md.
\set ON_ERROR_STOP on
\set report `cat margins.json`
SET lock_timeout = '2s'; -- Calls to nextval queue behind a waiting ALTER SEQUENCE.
SELECT CASE WHEN "limit" IS NULL THEN format('DO $$BEGIN RAISE %L USING HINT = %L; END$$',
    'margins.json has no limit for ' || sequence, 'If it was imported under another name, set that name in highwater.plan.')
  WHEN "limit" < pg_sequence_last_value(source) THEN format('DO $$BEGIN RAISE %L USING HINT = %L; END$$',
    format('%s has passed its limit of %s, so Highwater would repeat its ids', source, "limit"),
    'Do not move any writer to Highwater before you have advanced the sequence there. '
    'If one has already moved, stop this sequence''s writers now.')
  ELSE format('ALTER SEQUENCE %s MAXVALUE %s', source, least(old_max_value, "limit" + 1 - seqincrement)) END
FROM highwater.plan JOIN pg_sequence ON seqrelid = source
LEFT JOIN ( -- The report repeats a limit for each file, and the operator may have raised it in only one place.
  SELECT sequence, max("limit") AS "limit"
  FROM json_to_recordset(:'report'::json -> 'margins') AS m (sequence text, "limit" numeric) GROUP BY sequence
) AS limits USING (sequence) \gexec
