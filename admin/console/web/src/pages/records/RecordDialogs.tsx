// One record in full, and putting a test record.

import { useState } from "preact/hooks";
import { change, type RecordHeader } from "../../api";
import { bytes, timestamp, visible } from "../../format";
import { wholeValue } from "../../payload";
import { ON_CHANGE, usePoll } from "../../poll";
import { links } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Dialog, Field, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts } from "../../ui/Page";
import { Payload } from "../../ui/Payload";
import { Table } from "../../ui/Table";

export function RecordDialog({ stream, id, onClose }: Closable & { stream: string; id: string }) {
  const record = usePoll("record", { stream, id }, ON_CHANGE);
  const [number, index] = id.split(".");
  return (
    <Dialog title="Record" wide onClose={onClose}>
      <Loaded from={record}>
        {(row) => (
          <>
            <Facts
              rows={{
                "Partition key": <code>{visible(row.key)}</code>,
                Arrived: `${timestamp(row.arrival_ms)} UTC`,
                "Producer's time": row.producer_time_ms !== null && `${timestamp(row.producer_time_ms)} UTC`,
                Position: (
                  <a href={links.records(stream, { from: number })}>{`Shard ${row.shard}, offset ${row.offset}`}</a>
                ),
                "Sequence number": <code>{number}</code>,
                "KPL aggregate": index && `unpacked; this is its record ${index}`,
                Size: bytes(row.bytes),
              }}
            />
            {row.headers.length > 0 && <Headers headers={row.headers} />}
            <Payload base64={row.data} />
          </>
        )}
      </Loaded>
    </Dialog>
  );
}

function Headers({ headers }: { headers: RecordHeader[] }) {
  return (
    <Table label="Headers" class="headers" columns={["Header", "Value"]}>
      {headers.map(({ name, value }, index) => (
        <tr key={index}>
          <td>
            <code>{visible(name)}</code>
          </td>
          <td>
            <code>{wholeValue(value)}</code>
          </td>
        </tr>
      ))}
    </Table>
  );
}

export function PutDialog({ stream, onClose }: Closable & { stream: string }) {
  const [key, setKey] = useState("test");
  const [data, setData] = useState('{"hello": "world"}');
  const run = async () => {
    const { shard } = await change("record/put", { stream, key, data });
    return `The record is stored in shard ${shard}.`;
  };
  const command = key ? braid("put", [stream, data], { key }) : undefined;
  return (
    <ActionDialog title={`Put a record into ${stream}`} verb="Put record" {...{ command, run, onClose }}>
      <Field label="Partition key" hint="1 to 256 characters" value={key} onValue={setKey} />
      <div class="field">
        <label for="data">Data</label>
        <textarea
          id="data"
          rows={5}
          spellcheck={false}
          value={data}
          onInput={(event) => setData(event.currentTarget.value)}
        />
      </div>
      <p>The stream's consumers and pipelines get this record like any other.</p>
    </ActionDialog>
  );
}
