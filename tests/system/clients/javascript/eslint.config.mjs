// ESLint settings for all JavaScript in the repository. See .ci/lint-scripts.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.node },
    rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error" },
  },
  { files: ["frontends/**", "tests/lab/page/**"], languageOptions: { globals: globals.browser } },
];
