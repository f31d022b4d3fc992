/** Shows one key: its type, expiry and location, and its value or elements. */
import type { JSX } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import type { Base64, Excerpt, KeyContent, KeyElement, KeyType } from '../../protocol.js';
import { Card, Facts } from '../components/card.js';
import { GroupLink } from '../components/cluster.js';
import { Segments, type Choice } from '../components/fields.js';
import { IconButton } from '../components/icon.js';
import { Empty, Skeleton } from '../components/status.js';
import { Table, type Column } from '../components/table.js';
import { Bytes, Sentence } from '../components/text.js';
import { post } from '../state/api.js';
import { useRequest } from '../state/polling.js';
import { decodeBase64 } from '../text/escape.js';
import { countNoun, formatBytes, formatCount, formatDuration } from '../text/format.js';

export const typeNames: Record<KeyType, string> = {
  string: 'String',
  hash: 'Hash',
  list: 'List',
  set: 'Set',
  zset: 'Sorted set',
  stream: 'Stream',
};

export const formatExpiry = (ttlMs: number | null): string =>
  ttlMs === null ? 'Never' : `in ${formatDuration(ttlMs)}`;

const notations: readonly Choice[] = [
  ['text', 'Text'],
  ['hex', 'Hex'],
];

const countShownBytes = ({ bytes }: Excerpt): number => decodeBase64(bytes).length;

export function KeyDetail({ name }: { readonly name: Base64 }): JSX.Element {
  const { reply, error, repeat } = useRequest(name, () => post('api/key', { key: name }));
  const [notation, setNotation] = useState('text');
  const top = useRef<HTMLDivElement>(null);
  // On a narrow screen this card is below the list.
  useEffect(() => void top.current?.scrollIntoView({ block: 'nearest' }), [reply]);
  const controls = (
    <>
      <IconButton icon="reload" label="Read the key again" onClick={repeat} />
      <Segments label="Notation" choices={notations} value={notation} onChange={setNotation} />
    </>
  );
  return (
    <Card title="Key" controls={controls}>
      <div ref={top} class="card-body stack">
        <p class="key-name">
          <Bytes base64={name} isHex={notation === 'hex'} />
        </p>
        {reply !== undefined && (
          <Facts
            facts={{
              Type: typeNames[reply.type],
              Expires: formatExpiry(reply.ttlMs),
              Slot: reply.slot,
              Owner: <GroupLink id={reply.shard} />,
              Revision: formatCount(reply.revision),
            }}
          />
        )}
      </div>
      {reply !== undefined && (
        <Content type={reply.type} content={reply.content} isHex={notation === 'hex'} />
      )}
      {(reply ?? error) === undefined && <Skeleton />}
      {error !== undefined && (
        <Empty
          icon="warn"
          title={
            error.kind === 'notFound' ? 'The key no longer exists' : 'The key could not be read'
          }
        >
          <Sentence text={error.message} />
        </Empty>
      )}
    </Card>
  );
}

interface ContentProps {
  readonly type: KeyType;
  readonly content: KeyContent;
  readonly isHex: boolean;
}

function Content({ type, content, isHex }: ContentProps): JSX.Element {
  const renderExcerpt = (excerpt: Excerpt): JSX.Element => (
    <Bytes
      base64={excerpt.bytes}
      isCutOff={countShownBytes(excerpt) < excerpt.size}
      isMultiline={type === 'string'}
      isHex={isHex}
    />
  );
  if (content.kind === 'string') {
    const { value } = content;
    const shown = countShownBytes(value);
    return (
      <>
        <div class="value" role="group" aria-label="Value" tabIndex={0}>
          {renderExcerpt(value)}
        </div>
        <p class="card-footer">
          {shown < value.size && `The first ${formatBytes(shown)} of `}
          {formatBytes(value.size)}
        </p>
      </>
    );
  }
  const { elements, length } = content;
  const index = (element: KeyElement): number => elements.indexOf(element);
  const renderValue = ({ value }: KeyElement): JSX.Element => renderExcerpt(value);
  const member: Column<KeyElement> = ['Member', renderValue, 'wrap'];
  const fieldColumns: readonly Column<KeyElement>[] = [
    ['Field', ({ field }) => field && renderExcerpt(field), 'wrap'],
    ['Value', renderValue, 'wrap'],
  ];
  const shown = type === 'stream' ? new Set(elements.map(({ id }) => id)).size : elements.length;
  const columns: Record<KeyType, readonly Column<KeyElement>[]> = {
    string: [],
    stream: [['Entry', ({ id }) => id], ...fieldColumns],
    hash: fieldColumns,
    list: [
      ['Index', index],
      ['Element', renderValue, 'wrap'],
    ],
    set: [member],
    zset: [member, ['Score', ({ score }) => score, 'number']],
  };
  return (
    <>
      <Table
        label="Elements"
        columns={columns[type]}
        rows={elements}
        identify={index}
        rowsPerPage={10}
      />
      <p class="card-footer">
        {shown < length && `${formatCount(shown)} of `}
        {countNoun(length, 'element')}
      </p>
    </>
  );
}
