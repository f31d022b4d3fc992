/** The entry point of the dashboard's page. */
import { render } from 'preact';

render(<h1>Quorate</h1>, document.body);
