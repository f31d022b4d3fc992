/** Shows what an action would change, and the equivalent command. */
import type { JSX } from 'preact';
import type { MoveSize, Preview } from '../../protocol.js';
import { Icon } from '../components/icon.js';
import { Notice } from '../components/status.js';
import { Command, Sentence } from '../components/text.js';
import { countNoun, formatBytes } from '../text/format.js';

function describeSize({ slotCount, keys, bytes }: MoveSize): string {
  const slots = countNoun(slotCount, 'slot');
  if (keys === null || bytes === null) return `${slots}, size unknown`;
  return `${slots}, ${countNoun(keys, 'key')}, ${formatBytes(bytes)}`;
}

export function PreviewDetails({ preview }: { readonly preview: Preview }): JSX.Element {
  const { changesAnything, changes, moves, totals, warnings, command } = preview;
  if (!changesAnything)
    return (
      <Notice tone={warnings.length === 0 ? 'good' : 'warn'} title="Nothing to do.">
        <Sentence text={warnings.join(' ') || 'The cluster is already in this state.'} />
      </Notice>
    );
  return (
    <>
      <div>
        <div class="row spread caption">
          <h3 class="small">Preview</h3>
          {totals.moves > 1 && (
            <span class="muted">
              {countNoun(totals.moves, 'move')}: {describeSize(totals)}
            </span>
          )}
        </div>
        <ul class="changes" aria-label="Changes" tabIndex={0}>
          {changes.map((change) => (
            <li key={change}>
              <Icon name="arrow" />
              <span>
                <Sentence text={change} />
              </span>
            </li>
          ))}
          {moves.map((move) => (
            <li key={move.slots}>
              <Icon name="migrations" />
              <div>
                {move.slotCount === 1 ? `Slot ${move.slots} moves` : `Slots ${move.slots} move`}{' '}
                from shard&nbsp;{move.source} to shard&nbsp;{move.target}.
                <p class="muted">{describeSize(move)}</p>
              </div>
            </li>
          ))}
        </ul>
      </div>
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          <Sentence text={warning} />
        </Notice>
      ))}
      <div>
        <h3 class="caption">The same from the command line</h3>
        <Command text={command} />
      </div>
    </>
  );
}
