-- The second version: custody of events, and the openings that cursors name. Never change it.
-- A file of the first version may have these objects already, with rows.

-- The events of a node without the role `data`, until a data node keeps them. One batch at a time has an id.
CREATE TABLE IF NOT EXISTS outbox (
    id      TEXT PRIMARY KEY,
    kind    TEXT NOT NULL,
    source  TEXT NOT NULL,
    at      INTEGER NOT NULL,
    failed  INTEGER NOT NULL,
    summary TEXT NOT NULL,
    payload TEXT NOT NULL,
    batch   TEXT
) STRICT;

-- The batches that this node has written, until it knows their keeper.
CREATE TABLE IF NOT EXISTS unsettled (
    id      TEXT NOT NULL,
    kind    TEXT NOT NULL,
    source  TEXT NOT NULL,
    at      INTEGER NOT NULL,
    failed  INTEGER NOT NULL,
    summary TEXT NOT NULL,
    payload TEXT NOT NULL,
    batch   TEXT NOT NULL,
    UNIQUE (batch, id)
) STRICT;

-- The nodes that keep batches of this node, each with the time of its last one.
CREATE TABLE IF NOT EXISTS keepers (
    id TEXT PRIMARY KEY,
    at INTEGER NOT NULL
) STRICT;

-- How far this node has copied the log of each peer.
CREATE TABLE IF NOT EXISTS fetched (
    id     TEXT PRIMARY KEY,
    at     INTEGER NOT NULL,
    cursor TEXT NOT NULL
) STRICT;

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
