/** Generates docs/reference/server-options.md from the configuration schema. */
import { describeOption, toEnvironmentVariableName, optionNames } from '../../src/config/config.js';
import { escapeText, formatCode, renderPage, renderTable } from './markdown.js';

export function renderServerOptionsPage(): string {
  const rows = optionNames.map((name) => [
    formatCode(`--${name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`),
    escapeText(describeOption(name).replace(` [${toEnvironmentVariableName(name)}]`, '')),
  ]);
  return renderPage('Server options', [
    'Each option of `quorate server` can be set in three ways. The first one that is present takes precedence:',
    '1. as a flag: `--tick-ms 25`;\n' +
      '2. as an environment variable: `QUORATE_TICK_MS=25`;\n' +
      '3. in the TOML file that `--config` or `QUORATE_CONFIG` names: `tickMs = 25`.',
    'Lists are separated by commas. In TOML, a list can also be an array, as in `seeds = ["a:7400", "b:7400"]`, and labels\n' +
      'can be a table, as in `labels = { zone = "a" }`.',
    'Boolean options take `true` or `false`. `--print-config` prints the effective values and exits.\n' +
      '[Tuning](../operate/tuning.md) explains when to change them.',
    renderTable(['option', 'description'], rows),
  ]);
}
