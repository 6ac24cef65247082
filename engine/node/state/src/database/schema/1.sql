-- The first version. Add a file and a line in `file.rs` for the next one; never change this one.
-- Times are nanoseconds since 1970.

CREATE TABLE revisions (
    id          TEXT PRIMARY KEY,
    author      TEXT NOT NULL,
    author_kind TEXT NOT NULL,
    source      TEXT NOT NULL,
    summary     TEXT NOT NULL,
    parent      TEXT,
    created_at  INTEGER NOT NULL,
    body        BLOB NOT NULL
) STRICT;
CREATE INDEX revisions_by_age ON revisions (created_at, id);

-- What this node serves (`active`), and what it applied last (`applied`).
CREATE TABLE claims (
    name         TEXT PRIMARY KEY,
    revision     TEXT NOT NULL REFERENCES revisions (id),
    activated_at INTEGER NOT NULL,
    epoch        INTEGER
) STRICT;

-- Applies that began and have no result yet. More than none at a start: the process ended during one.
CREATE TABLE attempts (
    epoch INTEGER PRIMARY KEY,
    open  INTEGER NOT NULL
) STRICT;

CREATE TABLE events (
    id      TEXT PRIMARY KEY,
    kind    TEXT NOT NULL,
    source  TEXT NOT NULL,
    at      INTEGER NOT NULL,
    failed  INTEGER NOT NULL,
    summary TEXT NOT NULL,
    payload TEXT NOT NULL
) STRICT;
CREATE INDEX events_by_age ON events (at, id);
CREATE INDEX events_by_kind ON events (kind, at, id);
CREATE INDEX events_by_source ON events (source, at, id);

CREATE TABLE scheduled_runs (
    id       TEXT PRIMARY KEY,
    schedule TEXT NOT NULL,
    seat     TEXT NOT NULL,
    due_at   INTEGER NOT NULL,
    fired_at INTEGER NOT NULL
) STRICT;
CREATE INDEX scheduled_runs_by_age ON scheduled_runs (fired_at, id);

-- Secrets that were set while the node was stopped. The next start moves them to the fleet.
CREATE TABLE bootstrap_secrets (
    name       TEXT PRIMARY KEY,
    author     TEXT NOT NULL,
    updated_at INTEGER NOT NULL,
    sealed     BLOB NOT NULL
) STRICT;
