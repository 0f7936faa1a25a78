// ESLint's recommended rules for all JavaScript. The page also may not turn strings into markup or code, because it
// shows names, labels and log lines that anyone with access to the swarm can write.

import js from '@eslint/js';
import globals from 'globals';

const markupSinks = [
  'innerHTML',
  'outerHTML',
  'insertAdjacentHTML',
  'setHTMLUnsafe',
  'createContextualFragment',
  'srcdoc',
];
const message = 'Create elements and text nodes instead of parsing markup.';

export default [
  { ignores: ['page/vendor'] },
  js.configs.recommended,
  {
    files: ['page/**/*.js'],
    languageOptions: { globals: globals.browser },
    rules: {
      'no-eval': 'error',
      'no-implied-eval': 'error',
      'no-new-func': 'error',
      'no-restricted-properties': [
        'error',
        ...markupSinks.map((property) => ({ property, message })),
        ...['write', 'writeln'].map((property) => ({ object: 'document', property, message })),
      ],
      // The same names as keys, as in Object.assign(element, {innerHTML}).
      'no-restricted-syntax': ['error', { selector: `Property[key.name=/^(${markupSinks.join('|')})$/]`, message }],
    },
  },
  {
    // The tests run in Node.js, and pass functions to the browser.
    files: ['tests/**/*.js'],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
