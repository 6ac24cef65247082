// Starts three members, and fills their store. AGED_PERCENT makes it smaller.
import { start } from "../browser/support/fleet.js";

export const PERCENT = Number(process.env.AGED_PERCENT ?? 100);
export const [OUTCOMES, ASKS, LOCKS, CONVERSATIONS, SPENDERS] = [50_000, 2500, 2500, 2000, 1001].map((each) => Math.round(each * PERCENT));
const WEEK = 7 * 1440;

export const fleet = () => start("--members=3", { secrets: { keys: [{ id: "k1", material: btoa("k".repeat(32)) }] } });
export const { nodes: aged, llm } = await fleet();
await aged[0].act("age", { days: 0.125, locks_per_minute: LOCKS / 180, conversations: CONVERSATIONS, spenders: SPENDERS });
await aged[0].act("age", { messages_per_minute: (OUTCOMES - 2 * ASKS) / WEEK, asks_per_minute: ASKS / WEEK });
