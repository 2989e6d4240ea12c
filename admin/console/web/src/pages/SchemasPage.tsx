// Streams' declared schemas and reference tables: their lists, and the columns of one.

import { withQuery, type StoredSchema } from "../api";
import { dateTime, visible } from "../format";
import { indentJson } from "../payload";
import { usePoll } from "../poll";
import { links, param } from "../router";
import { braid } from "../shell";
import { quoted } from "../syntax";
import { Empty, Loaded } from "../ui/Loaded";
import { Facts, Page, Panel } from "../ui/Page";
import { FilterBox, matchesFilter, Table } from "../ui/Table";

const PARENT = { name: "Schemas", href: "/schemas" };

export function SchemasPage() {
  const schemas = usePoll("schemas", {}, 5_000);
  const references = usePoll("references", {}, 5_000);
  return (
    <Page title="Schemas" actions={<FilterBox label="Filter by name" />}>
      <Panel title="Schemas of streams">
        <Loaded from={schemas}>
          {(names) =>
            names.length > 0 ? (
              <Names path="/schema" names={names} />
            ) : (
              <Empty title="No schemas yet" command={braid("schema set", ["sensors", "device string, temp double"])}>
                A schema declares the format and the types of a stream’s records.
              </Empty>
            )
          }
        </Loaded>
      </Panel>
      <Panel title="Reference tables">
        <Loaded from={references}>
          {(names) =>
            names.length > 0 ? (
              <Names path="/reference" names={names} />
            ) : (
              <Empty title="No reference tables yet" command={braid("reference set", ["sites", "sites.csv"])}>
                SQL joins streams with these small tables.
              </Empty>
            )
          }
        </Loaded>
      </Panel>
    </Page>
  );
}

function Names({ path, names }: { path: string; names: string[] }) {
  const shown = names.filter((name) => matchesFilter(name));
  if (shown.length === 0) return <p class="muted">No name matches the filter.</p>;
  return (
    <div class="stats">
      {shown.map((name) => (
        <a key={name} class="panel tile" href={withQuery(path, { name })}>
          {name}
        </a>
      ))}
    </div>
  );
}

export function SchemaPage() {
  const name = param("name");
  const schema = usePoll("schema", { name }, 5_000);
  return (
    <Page title={name || "Schema"} parent={PARENT} actions={<a href={links.records(name)}>Show records</a>}>
      <Loaded from={schema}>{(found) => <Details schema={found} />}</Loaded>
    </Page>
  );
}

export function ReferencePage() {
  const name = param("name");
  // Each request makes the console fetch the whole table.
  const table = usePoll("reference", { name }, 60_000);
  const rows = withQuery("/sql", { query: `FROM ${quoted(name)}` });
  return (
    <Page title={name || "Reference table"} parent={PARENT} actions={<a href={rows}>Query its rows</a>}>
      <Loaded from={table}>{(found) => <Details schema={found} />}</Loaded>
    </Page>
  );
}

function Details({ schema: { version, stored_ms, columns, declaration } }: { schema: StoredSchema }) {
  return (
    <>
      <Panel title="Columns">
        <Facts rows={{ Version: version, Stored: dateTime(stored_ms) }} />
        <Table label="Names and types" columns={["Column", "Type"]}>
          {columns.map(([name, type]) => (
            <tr key={name}>
              <td>{visible(name)}</td>
              <td class="wraps">
                <code>{visible(type)}</code>
              </td>
            </tr>
          ))}
        </Table>
      </Panel>
      {declaration !== null && (
        <Panel title="Declaration">
          <pre class="payload json" tabIndex={0} role="group" aria-label="JSON">
            {indentJson(declaration)?.map(({ text, kind }) => (kind ? <span class={kind}>{text}</span> : text))}
          </pre>
        </Panel>
      )}
    </>
  );
}
