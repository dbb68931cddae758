// The recommended rules of ESLint and typescript-eslint. lint.sh chooses the files.
import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

// A template of "rkcy new" is linted as the file that it becomes. One with actions is no program, so it is left to tsc
// in the tests of new projects.
const template = {
  preprocess: (text, path) => (/\[\[[-. a-z]/.test(text) ? [] : [{ text, filename: `file.${path.split(".").at(-2)}` }]),
  postprocess: (messages) => messages.flat(),
};

export default defineConfig(
  {
    files: ["**/*.{js,jsx,mjs,cjs,ts,tsx,mts,cts}"],
    extends: [js.configs.recommended, typescript.configs.recommended],
    languageOptions: { globals: { ...globals.browser, ...globals.node } },
    linterOptions: { reportUnusedDisableDirectives: "error" },
  },
  { files: ["**/*.tmpl"], processor: template },
);
