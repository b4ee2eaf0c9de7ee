// Configuration of ESLint, which `cargo xtask lint` runs. The scripts of the console and of the
// examples run in a browser. The test clients end in .cjs or .mjs, and run in Node.js.

import js from "@eslint/js";
import globals from "globals";
import typescript from "typescript-eslint";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ["**/*.cjs", "**/*.mjs"], languageOptions: { globals: globals.node } },
  ...typescript.configs.strict.map((config) => ({ ...config, files: ["**/*.ts"] })),
];
