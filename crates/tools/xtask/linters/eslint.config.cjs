'use strict';
// ESLint's recommended rules. The management page is ES modules for a browser; everything else runs in Node.js.
const js = require('@eslint/js');
const globals = require('globals');

const page = 'crates/services/management/web/**';

module.exports = [
  js.configs.recommended,
  { files: [`${page}/*.js`], languageOptions: { sourceType: 'module', globals: globals.browser } },
  { files: ['**/*.js', '**/*.cjs'], ignores: [page], languageOptions: { sourceType: 'commonjs', globals: globals.node } },
  { files: ['**/*.mjs'], languageOptions: { globals: globals.nodeBuiltin } },
  // These tests pass functions to the browser.
  { files: ['interop-tests/web/**/*.js'], languageOptions: { globals: globals.browser } },
];
