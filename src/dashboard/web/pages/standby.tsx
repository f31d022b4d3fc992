/** The card on the Overview page of a standby cluster: its source, its applied point and its lag. */
import type { JSX } from 'preact';
import { Card, Facts } from '../components/card.js';
import { Badge } from '../components/status.js';
import { useDashboard } from '../state/context.js';
import { escapeText } from '../text/escape.js';
import { capitalize, formatDuration, formatIfKnown } from '../text/format.js';

export function StandbyCard(): JSX.Element | null {
  const { standby } = useDashboard().overview;
  if (standby === undefined) return null;
  const { source, state, applied, copying, lagMs, delayMs, silentMs } = standby;
  const facts = {
    Source: escapeText(source),
    ...(applied?.backup === undefined
      ? { 'Applied point': applied?.number ?? 'None yet' }
      : { Applied: `backup ${applied.backup}` }),
    'Taken at': formatIfKnown(
      applied?.takenMs,
      (ms) => `${new Date(ms).toISOString().slice(0, 19)}Z`,
    ),
    Lag: formatIfKnown(lagMs, formatDuration),
    Delay: delayMs === 0 ? 'None' : formatDuration(delayMs),
    'Agent last seen': `${formatDuration(silentMs)} ago`,
    ...(copying !== null && { 'Copying backup': copying }),
  };
  return (
    <Card title="Standby" remark={<Badge tone="active">{capitalize(state)}</Badge>}>
      <div class="card-body">
        <Facts facts={facts} />
      </div>
    </Card>
  );
}
