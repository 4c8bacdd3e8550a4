-- Revokes INSERT from the old writers, and prints a table's highest id plus 1,000 as a mark for
-- `highwater sequence import`. The mark is NULL if the role can still insert. Replace photos and old_app with your own.
-- See docs/guide/migrate.md.
\set ON_ERROR_STOP on
SET lock_timeout = '30s';
REVOKE INSERT ON photos FROM old_app;
BEGIN;
SET LOCAL row_security = off; -- Fail if a policy would hide rows.
LOCK photos IN SHARE MODE;
SELECT 'photos' AS sequence,
  CASE WHEN NOT has_any_column_privilege('old_app', 'photos', 'INSERT') THEN COALESCE(max(id), 0) + 1000 END AS at_least,
  pg_typeof(max(id)) AS column
FROM photos;
COMMIT;
