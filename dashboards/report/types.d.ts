// What the scripts of this folder use of a report, and of figures.js, charts.js and page.js.

type Maybe = number | null | undefined;
type Print = (value: Maybe) => string;

/** Latencies in microseconds, in rising order, each with its number of operations. */
type Buckets = [number, number][];

interface Latencies {
  p50_ns: Maybe;
  p99_ns: Maybe;
  p99_9_ns: Maybe;
  max_ns: Maybe;
}

interface Block {
  ended: number;
  ok_us: string;
  refused_us: string;
}

interface Operation {
  scheduled: number;
  ok: number;
  refused: number;
  blocks: Block[];
  latency_ok: { corrected: Latencies };
}

interface Trend {
  series: string;
  unit: "bytes" | "ns" | "count";
  watched_ns: number;
  last: Maybe;
  slope: Maybe;
  low: Maybe;
  high: Maybe;
  limit: Maybe;
  finding: "flat" | "undecided" | "rising" | "unmeasured";
}

interface RunReport {
  duration_ns: number;
  ops: Record<string, Operation>;
  series_interval_ns: number;
  series: { t_ns: number; ops: Record<string, { unknown: number; errors: number }> }[];
  trends: Trend[];
}

// loadgen/src/results/history.rs describes these three.

interface HistoryRun {
  started_at: string;
  scenario: string;
  commit: string | null;
  anomalies: number;
  unanswered: number;
  missed_levels: number;
  differences: string[];
  disturbances: string[];
  is_typical: boolean;
}

interface HistoryFigure {
  name: string;
  unit: "ns" | "requests" | "percent" | "operations" | "seats";
  points: (number | "not_measured" | "no_answer")[];
  noise: { usual: number; low: number; high: number } | null;
  finding: "worse" | "better" | "usual" | "cannot_tell";
}

interface RunHistory {
  runs: HistoryRun[];
  figures: HistoryFigure[];
}

interface Plot {
  ctx: CanvasRenderingContext2D;
  bbox: { left: number; top: number; width: number; height: number };
  valToPos(value: number, scale: "x" | "y", inCanvasPixels: boolean): number;
}

declare const none: string;
declare const count: Print;
declare const percent: Print;
declare const megabytes: Print;
declare const time: Print;
declare function digits(value: number): string;
declare function clock(seconds: number): string;
declare function known(value: Maybe): value is number;
declare function plural(number: number, one: string, more?: string): string;
declare function short(print: Print): Print;
declare function text(value: unknown): string;
declare function marked(sentence: string): string;
declare function sum(values: number[]): number;
declare function most(values: Maybe[]): number;
declare function buckets(list: string): Buckets;
declare function histogram(blocks: Block[]): Buckets;
declare function quantile(histogram: Buckets, part: number): number | null;

declare function css(name: string): string;
declare function axis(more: object): object;
declare function below(more: object): object;
declare function draw(place: Element, options: object): void;
declare function dashed(plot: Plot, colour: string, words: string, line: number[][], align: string, at: number[]): void;

declare function table(columns: string[], rows: string[][]): string;
declare function facts(cards: string[][]): string;
declare function meter(share: Maybe): string;
declare function note(html: string): string;
