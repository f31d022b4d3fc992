/** A test process that reads all keys of a corrupt engine: `node damaged-reader.js DIRECTORY`. */
import { RocksEngine } from '../../../storage/index.js';
import { bytes } from './engine-contract.js';

const [, , directory = ''] = process.argv;
const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 << 20 });
const keys = Array.from({ length: 20_000 }, (_, i) => bytes(`k${i}`));
const values = await engine.getMany(keys);
const wrong = values.filter((value, i) => value === undefined || value[0] !== i % 251).length;
// Report values that are wrong or missing without an error, which must never happen.
console.log(`read ${values.length}, wrong ${wrong}`);
await engine.close();
