/** Generates docs/reference/cluster-settings.md from the table of settings. */
import { describeSettings } from '../../src/meta/topology/settings.js';
import { escapeText, formatCode, renderPage, renderTable } from './markdown.js';

export function renderClusterSettingsPage(): string {
  const rows = describeSettings({}).map(({ name, value, min, max, meaning, valueNames }) => [
    formatCode(name),
    valueNames?.[value] ?? String(value),
    valueNames?.join(', ') ?? `${min} to ${max}`,
    escapeText(meaning),
  ]);
  return renderPage('Cluster settings', [
    'Settings are stored in the metadata group, apply to the whole cluster, and take effect without a restart.\n' +
      '`quorate cluster settings` lists them, and `quorate cluster settings NAME VALUE` changes one. `Ms` in a name\n' +
      'means milliseconds.',
    renderTable(['setting', 'default', 'range', 'description'], rows),
  ]);
}
