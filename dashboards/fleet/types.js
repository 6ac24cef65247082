/* The types of the page: the node's replies as GET /openapi.json describes them, and the state that every view gets.
   In a reply, null means unknown. This file has no code. */

/**
 * @typedef {{ kind: string, subject: string, detail: string, since: string }} Fault
 * @typedef {{ limit: string, integration: string | null, waiting: number, most: number }} Full
 * @typedef {{ reason: string, why: string, since: string }} Wait
 * @typedef {Wait & { count: number, seats: string[] }} WaitGroup
 * @typedef {{ name: string, node: string, token: number }} Held
 * @typedef {{ seat: string, by: string, why: string, at: string, turn_stopped: boolean }} Paused
 * @typedef {{ seat: string, until: string, ended: string[] }} Braked
 * @typedef {{ members: number | null, may_fail: number | null, reasons: string[] }} Margin
 */

/**
 * @typedef {object} Health
 * @property {string} node
 * @property {string} version
 * @property {boolean} configured
 * @property {boolean} shutting_down
 * @property {Fault[]} faults
 * @property {Full[]} [inbox_full]
 * @property {string} [waiting_for]
 */

/**
 * @typedef {object} Server An MCP server on one node.
 * @property {string} server
 * @property {string} state
 * @property {number} running
 * @property {number} failed
 * @property {number} tools
 * @property {string} since
 * @property {string} [error]
 */

/**
 * @typedef {object} FleetNode
 * @property {string} id
 * @property {string | null} owner Null once its presence has ended.
 * @property {string[] | null} roles
 * @property {Record<string, string> | null} labels
 * @property {string | null} started_at
 * @property {string | null} version
 * @property {string | null} posture
 * @property {boolean | null} draining
 * @property {number | null} seats
 * @property {number | null} turns
 * @property {number | null} max_concurrent
 * @property {Server[] | null} mcp
 * @property {WaitGroup[] | null} waits
 * @property {number | null} config_epoch The newest epoch that it tried, also if it failed.
 * @property {string | null} config_revision
 * @property {string | null} config_status
 * @property {string | null} config_error
 */

/**
 * @typedef {object} Fleet
 * @property {FleetNode[]} nodes
 * @property {Held[]} seats
 * @property {Held[]} duties
 * @property {string[] | null} free
 * @property {{ name: string, why: string }[] | null} unplaceable
 * @property {Paused[] | null} paused
 * @property {Braked[] | null} braked
 * @property {Full[] | null} inbox_full
 * @property {string} this_node
 * @property {number | null} target_epoch
 * @property {Record<string, Fault[] | undefined>} faults
 * @property {Record<string, number | undefined> | null} silent_seconds
 * @property {Margin} [margin]
 * @property {Inventory} [inventory] An anonymous reader gets none.
 */

/**
 * @typedef {object} Inventory
 * @property {string | null} company
 * @property {string | null} cluster
 * @property {string | null} [leader]
 * @property {{ buckets: { name: string, records: number, bytes: number }[] }} [store] The largest bucket comes first.
 * @property {{ age_seconds: number | null } | null} backup The age is null before the first backup.
 * @property {Record<string, { kind?: string | null, api_address: string | null, broker_address: string | null, turns_per_minute: number | null } | undefined>} nodes
 */

/**
 * @typedef {{ period: string, ends_at: string, ceiling: number | null, spent: number, reserved?: number, refused_at: string | null }} BudgetWindow
 * @typedef {{ seat: string | null, windows: BudgetWindow[] }} Budget
 * @typedef {{ at: string, kind: string, node: string, names: string[], more?: number, why?: string }} Change
 * @typedef {{ id: string, seat: string, error: string, given_up_at: string }} DeadLetter
 * @typedef {{ id: string, type: string, source: string, summary: string, timestamp: string, failed: boolean }} FleetEvent
 */

/**
 * @typedef {object} Rollout
 * @property {string} revision
 * @property {number} epoch
 * @property {string} activated_at
 * @property {number | null} confirm_seconds_left Null if the revision needs no confirmation.
 * @property {{ revision_id: string, summary: string } | null} undo_target Null if an undo cannot work.
 * @property {string} progress
 * @property {{ node: string, applied: boolean | null, error: string | null }[]} nodes
 */

/**
 * @typedef {object} SeatState
 * @property {string} seat
 * @property {string | null} holder
 * @property {Paused | null} paused
 * @property {Braked | null} braked
 * @property {number | null} waiting
 * @property {{ node: string, may_hold: boolean, why: string }[]} nodes
 * @property {{ running: any, held_back: any, wait: Wait | null } | null} [work]
 */

/**
 * @typedef {object} SeatLog
 * @property {string} seat
 * @property {{ asked: string, replied: string, at: string }[]} exchanges
 * @property {{ id: string, at: string, from: string, text: string, waiting: Wait | null }[]} waiting
 * @property {number | null} waiting_count
 * @property {{ id: string, error: string, given_up_at: string }[]} dead_letters
 * @property {number | null} dead_letter_count
 */

/**
 * @typedef {object} Refusal An error of the API.
 * @property {number} status 0 if no reply came.
 * @property {string} error
 * @property {string} [detail]
 * @property {string} [hint]
 * @property {string} [current_revision_id]
 */

/**
 * @template T
 * @typedef {object} Reading
 * @property {T | null} value The last good reply. It keeps its identity while it is unchanged.
 * @property {Refusal | null} error Why the newest reading failed.
 * @property {number | null} age Of the value, in milliseconds.
 * @property {boolean} current Whether the page may show the value as the present.
 */

/**
 * @typedef {object} Readings
 * @property {Reading<Health>} health
 * @property {Reading<Fleet>} fleet
 * @property {Reading<Budget[]>} budgets
 * @property {Reading<Rollout>} rollout
 * @property {Reading<{ changes: Change[] }>} changes
 * @property {Reading<{ dead_letters: DeadLetter[], next: string | null }>} dead_letters
 * @property {Reading<SeatState>} seat
 * @property {Reading<SeatLog>} seat_log
 */

/**
 * @typedef {object} Link The page's connection to its node.
 * @property {"connecting" | "live" | "lost"} state
 * @property {string} why Why it is lost.
 * @property {boolean} isNew Whether its first readings may still be on their way.
 * @property {number | null} silence Milliseconds since the node's last byte.
 */

/**
 * @typedef {object} Memory What the page has seen since it opened.
 * @property {{ lasted: number, sawStart: boolean } | null} free About the seat that has lacked a holder for longest.
 * @property {{ at: number, spent: number | null }[]} spend The company's tokens since the first reading. Null is a gap.
 * @property {(FleetEvent | { id: string, gap: string })[]} events The newest first.
 */

/**
 * @typedef {{ view: string, name: string | null }} Route
 * @typedef {object} State
 * @property {number} now The node's clock, in milliseconds since 1970.
 * @property {Route} route
 * @property {Link} link
 * @property {Readings} readings
 * @property {Memory} memory
 * @property {Map<string, string> | null} titles Those of the seats that have one, by handle. Null until the page has read them.
 */

/**
 * @typedef {{ body?: unknown, headers?: Record<string, string>, signal?: AbortSignal, text?: boolean }} CallOptions
 * @typedef {{ ok: true, status: number, value: any } | { ok: false, refusal: Refusal }} Reply
 * @typedef {object} Page
 * @property {(method: string, path: string, options?: CallOptions) => Promise<Reply>} call
 * @property {(view: string, name?: string | null) => void} go
 * @property {() => void} redraw
 * @typedef {{ update: (state: State) => void }} View
 * @typedef {"good" | "warn" | "bad" | "soft"} Tone
 */

/**
 * @typedef {object} Item One cause that needs attention.
 * @property {string} key
 * @property {"bad" | "warn" | "unknown"} level
 * @property {string} title
 * @property {string[]} details The nodes' own words, and what follows from the cause.
 * @property {string} advice
 * @property {string[]} commands
 * @property {Route} [route] The view that shows more.
 * @property {string} [since]
 */

export {};
