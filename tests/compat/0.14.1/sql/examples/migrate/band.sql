-- Prints a table's AUTO_INCREMENT counter as a mark for `highwater sequence import`, and then confines the counter to a band.
-- Replace `comments` with your table, `id` with its key, and every 1000000 and 3999999 with the first and the last id of all
-- bands. The command in docs/guide/migrate.md fills in the two ends of this shard's band.
DELIMITER //
-- Other queries on the table queue behind a waiting lock. MySQL 8 would report a cached counter.
SET SESSION lock_wait_timeout = 5 /*!80000 , information_schema_stats_expiry = 0 */ //
LOCK TABLES comments WRITE //
SELECT COALESCE(auto_increment, 1), engine INTO @counter, @engine
FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'comments' //
-- A script cannot raise an error, so it assigns an invalid value that states the cause.
SET SESSION sql_mode = CASE WHEN @engine <> 'InnoDB' THEN 'the table must use InnoDB'
  WHEN BAND_FIRST < 1000000 OR BAND_LAST > 3999999 THEN 'the band must lie within the ids of all bands'
  WHEN BAND_FIRST > BAND_LAST THEN 'the band must not end before it begins'
  WHEN @counter < BAND_FIRST THEN @@sql_mode ELSE 'the band must begin above the counter' END //
-- MySQL may let a user drop the triggers of an earlier band, but not create their replacements. Such a user fails here.
CREATE TRIGGER comments_probe AFTER INSERT ON comments FOR EACH ROW DO 0 //
DROP TRIGGER comments_probe //
-- Only a BEFORE trigger can see that a row has no id, and only an AFTER trigger can see the generated id.
DROP TRIGGER IF EXISTS comments_explicit_id //
CREATE TRIGGER comments_explicit_id BEFORE INSERT ON comments FOR EACH ROW
BEGIN
  SET @comments_id_is_generated = COALESCE(NEW.id, 0) = 0;
  IF NEW.id BETWEEN 1000000 AND 3999999 THEN
    -- REPLACE and ON DUPLICATE KEY UPDATE name the id of an existing row.
    IF NOT EXISTS (SELECT 1 FROM comments WHERE id = NEW.id) THEN
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the explicit id is in a band';
    END IF;
  END IF;
END //
ALTER TABLE comments AUTO_INCREMENT = BAND_FIRST //
DROP TRIGGER IF EXISTS comments_generated_id //
CREATE TRIGGER comments_generated_id AFTER INSERT ON comments FOR EACH ROW
IF @comments_id_is_generated AND NEW.id NOT BETWEEN BAND_FIRST AND BAND_LAST THEN
  SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'the generated id is outside the band of this shard';
END IF //
UNLOCK TABLES //
SELECT 'comments' AS sequence, @counter AS at_least, 1000000 - 1 AS max_value //
