-- What `cursor.rs` needs. It is no version of the schema, so release 0.1.0 still opens the file.

-- Each opening of the file, with the number of the last event at that time.
CREATE TABLE IF NOT EXISTS openings (
    id   INTEGER NOT NULL,
    head INTEGER NOT NULL
) STRICT;

-- SQLite gives the number of a deleted last row again. That ends every cursor.
CREATE TRIGGER IF NOT EXISTS last_event_deleted AFTER DELETE ON events
WHEN old.rowid > (SELECT coalesce(max(rowid), 0) FROM events)
BEGIN
    DELETE FROM openings;
    INSERT INTO openings (id, head) SELECT random(), coalesce(max(rowid), 0) FROM events;
END;

-- SQLite draws the id, because a seeded `Env` would repeat it.
INSERT INTO openings (id, head) SELECT random(), coalesce(max(rowid), 0) FROM events;
