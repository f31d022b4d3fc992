/** Implements `quorate kv txn`, which executes a transaction that is given as JSON. */
import type { Command } from 'commander';
import type { OperationMessage, OperationResultMessage } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { parseLeaseId } from '../coordination/lease-flags.js';
import { JsonFields, parseJson, decodeUtf8 } from './json-input.js';
import { readInputFile } from './read-input.js';
import { withClient, withClientFlags, type ClientFlags } from '../options.js';
import { ExitCode, formatKeyValueJson, printJson, UsageError } from '../output.js';

type Txn = Parameters<QuorateClient['txn']>[0];

const txnHelp = `
The transaction is JSON, from the argument or from standard input ("-"):
  {"compare": [{"key": "a", "revision": 3}, {"key": "b", "exists": false}, {"key": "c", "value": "v"}],
   "then":    [{"put": {"key": "a", "value": "1"}}, {"delete": {"key": "c"}}, {"increment": {"key": "n", "delta": 2}}],
   "else":    [{"get": {"key": "a"}}]}
"put" also takes ttl_ms, lease, if_absent and if_revision, "delete" if_revision, "increment" ttl_ms.
For binary data use "key_base64", "value_base64".
Revisions count per slot: each result has its own, and "revision" is
that of the first key's slot.`;

export function addTxnCommand(kv: Command): void {
  withClientFlags(
    kv
      .command('txn <json>')
      .description('execute a transaction: compare, then run one of two lists of operations'),
  )
    .addHelpText('after', txnHelp)
    .action((json: string, flags: ClientFlags) =>
      withClient(flags, async (client) => {
        const text = json === '-' ? decodeUtf8(readInputFile('-'), 'the transaction') : json;
        const reply = await client.txn(parseTxn(text));
        const results = (reply.results ?? []).map(formatResultJson);
        printJson({ succeeded: reply.succeeded, revision: reply.revision, results });
        if (!reply.succeeded) process.exitCode = ExitCode.error;
      }),
    );
}

function formatResultJson(result: OperationResultMessage): Record<string, unknown> {
  if (result.error) return { error: { code: result.error.code, message: result.error.message } };
  if (result.get) return { get: result.get.kv ? formatKeyValueJson(result.get.kv) : null };
  if (result.put) return { put: { applied: result.put.applied, revision: result.put.revision } };
  if (result.delete)
    return { delete: { applied: result.delete.applied, existed: result.delete.existed } };
  return { increment: { value: result.increment?.value, revision: result.increment?.revision } };
}

/**
 * Parses a transaction from JSON. Throws a UsageError that describes the problem and shows the
 * expected format.
 */
export function parseTxn(text: string): Txn {
  try {
    const parsed = parseJson(text, 'the transaction');
    const fields = new JsonFields(parsed, 'the transaction', ['compare', 'then', 'else']);
    return {
      compare: fields.list('compare').map(parseCompare),
      then: fields.list('then').map((each) => parseOperation(each, 'then')),
      else: fields.list('else').map((each) => parseOperation(each, 'else')),
    };
  } catch (error) {
    throw error instanceof UsageError ? new UsageError(`${error.message}\n${txnHelp}`) : error;
  }
}

const keyFieldNames = ['key', 'key_base64'];
const valueFieldNames = ['value', 'value_base64'];

function parseCompare(compare: unknown): NonNullable<Txn['compare']>[number] {
  const known = [...keyFieldNames, 'exists', 'revision', ...valueFieldNames];
  const fields = new JsonFields(compare, '"compare"', known);
  const condition = {
    exists: fields.optionalBoolean('exists') ?? null,
    revision: fields.optionalInteger('revision', 0) ?? null,
    value: fields.optionalBytes('value') ?? null,
  };
  if (Object.values(condition).filter((given) => given !== null).length !== 1)
    throw new UsageError('"compare" needs one of exists, revision and value for each key');
  return { key: fields.requiredBytes('key'), ...condition };
}

function parseOperation(operation: unknown, list: string): OperationMessage {
  const kinds = ['get', 'put', 'delete', 'increment'] as const;
  const outer = new JsonFields(operation, `an operation of "${list}"`, kinds);
  const [kind, second] = kinds.filter((name) => outer.has(name));
  if (kind === undefined || second !== undefined)
    throw new UsageError(`an operation of "${list}" must be one of ${kinds.join(', ')}`);
  const readFields = (...known: readonly string[]): JsonFields =>
    outer.nestedObject(kind, [...keyFieldNames, ...known]);
  switch (kind) {
    case 'get':
      return { get: { key: readFields().requiredBytes('key') } };
    case 'put': {
      const fields = readFields(...valueFieldNames, 'ttl_ms', 'lease', 'if_absent', 'if_revision');
      const lease = fields.optionalBytes('lease');
      return {
        put: {
          key: fields.requiredBytes('key'),
          value: fields.requiredBytes('value'),
          ttlMs: fields.optionalInteger('ttl_ms', 0) ?? 0,
          ...(lease && { lease: parseLeaseId(Buffer.from(lease).toString()) }),
          ifAbsent: fields.optionalBoolean('if_absent') ?? false,
          ifRevision: fields.optionalInteger('if_revision', 0) ?? null,
        },
      };
    }
    case 'delete': {
      const fields = readFields('if_revision');
      const ifRevision = fields.optionalInteger('if_revision', 0) ?? null;
      return { delete: { key: fields.requiredBytes('key'), ifRevision } };
    }
    case 'increment': {
      const fields = readFields('delta', 'ttl_ms');
      const delta = fields.optionalInteger('delta', -Number.MAX_SAFE_INTEGER) ?? 1;
      const ttlMs = fields.optionalInteger('ttl_ms', 0) ?? 0;
      return { increment: { key: fields.requiredBytes('key'), delta, ttlMs } };
    }
  }
}
