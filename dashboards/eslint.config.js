// The lints of `fleet/`, `report/` and the tests. The scripts beside this file and uPlot are not checked.
import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["charts.js", "figures.js", "page.js", "uplot/"] },
  js.configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: {
      eqeqeq: "error",
      "max-lines": ["error", 600],
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-var": "error",
      "prefer-const": "error",
    },
  },
  {
    files: ["fleet/**"],
    languageOptions: { globals: globals.browser },
    rules: {
      "no-console": "error",
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({
          property,
          message: "Users' text stays text: build elements with h().",
        })),
      ],
    },
  },
  // `loadgen` joins these with the scripts beside this file into one.
  { files: ["report/**"], languageOptions: { sourceType: "script", globals: globals.browser } },
  { files: ["tests/**"], languageOptions: { globals: globals.node } },
  // These tests pass functions to the browser.
  { files: ["tests/browser/**"], languageOptions: { globals: globals.browser } },
];
