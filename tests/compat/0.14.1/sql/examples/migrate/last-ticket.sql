-- Takes one more ticket from a stopped ticket table, and prints it as a mark for `highwater sequence import`.
-- The mark is NULL if Tickets64 still exists. Replace the table's name and 'bigint' with your own.
-- See docs/guide/migrate.md.
REPLACE INTO Tickets64_stopped (stub) VALUES ('a');
SELECT 'Tickets64' AS sequence, IF(COUNT(*) = 0, NULLIF(LAST_INSERT_ID(), 0), NULL) AS at_least, 'bigint' AS 'column'
FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'Tickets64';
