-- The table that each example writes to. Its id has no default, so the database runs no second counter.
CREATE TABLE photo (id bigint PRIMARY KEY, title text NOT NULL UNIQUE, views integer NOT NULL DEFAULT 0);
