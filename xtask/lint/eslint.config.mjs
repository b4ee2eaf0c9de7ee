// Configuration of ESLint, which `cargo xtask lint` runs. The console's scripts are ES modules that
// run in a browser. The test clients are CommonJS modules that run in Node.js.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["**/*.cjs"], languageOptions: { globals: globals.node } },
];
