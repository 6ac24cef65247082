// What the fleet's page uses of the report page's charts.js, which is a classic script.

interface Plot {
  cursor: { idx?: number | null };
  setData(data: (number | null)[][]): void;
  setSize(size: { width: number; height: number }): void;
}

interface ChartOptions {
  x: number[];
  lines: { name: string; values: (number | null)[]; print: (value: number) => string; points?: boolean; style?: number }[];
  height: number;
  axes: object[];
  scales: object;
  at: { name: string; print: (x: number) => string };
}

declare function draw(place: HTMLElement, options: ChartOptions): { u: Plot; key: HTMLElement };
declare function axis(more: object): object;
declare const below: (more: object) => object;
declare const rem: () => number;
