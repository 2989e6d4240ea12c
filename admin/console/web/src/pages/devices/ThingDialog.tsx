// Registers a thing, or changes its attributes and policy.

import { useState } from "preact/hooks";
import { ApiError, change, type Thing } from "../../api";
import { download } from "../../files";
import { braid } from "../../shell";
import { ActionDialog, Dialog, Field, TextArea, type Closable } from "../../ui/Dialog";
import { Notice } from "../../ui/Page";

export type Files = [name: string, text: string][];

export function ThingDialog({
  stored,
  onFiles,
  onClose,
}: Closable & { stored?: Thing; onFiles?: (files: Files) => void }) {
  // An attribute with a line break can't be edited here, and stays.
  const before = Object.entries(stored?.attributes ?? {})
    .map((pair) => pair.join("="))
    .filter((line) => !/[\r\n]/.test(line));
  const [name, setName] = useState(stored?.name ?? "");
  const [text, setText] = useState(before.join("\n"));
  const [policy, setPolicy] = useState(stored?.policy ?? "");
  const lines = text.split("\n").filter((line) => line.trim());
  const removed = before.filter((line) => !lines.includes(line)).map((line) => line.replace(/=.*/, "="));
  const attribute = [...removed, ...lines.filter((line) => !before.includes(line))];
  const newPolicy = policy === (stored?.policy ?? "") ? undefined : policy;
  const run = async () => {
    const edit = { name, attributes: attribute.map(parseAttribute), policy: newPolicy };
    if (onFiles) onFiles(await change("device/create", edit));
    else await change("device/update", edit);
    return `Thing ${name} is saved.`;
  };
  const command =
    name &&
    braid(stored ? "thing update" : "thing create", [name], {
      attribute,
      policy: newPolicy,
      "own-topics": newPolicy === "",
    });
  return (
    <ActionDialog
      title={stored ? `Edit ${name}` : "Create a thing"}
      verb={stored ? "Save" : "Create"}
      {...{ command, run, onClose }}
    >
      {!stored && <Field label="Name" required maxLength={128} value={name} onValue={setName} />}
      <TextArea label="Attributes, one on each line" placeholder="site=north" value={text} onValue={setText} />
      <Field
        label="Policy"
        placeholder="its own topics"
        suggestions={["all-topics"]}
        value={policy}
        onValue={setPolicy}
      />
    </ActionDialog>
  );
}

export function FilesDialog({ files, onClose }: Closable & { files: Files }) {
  return (
    <Dialog title="Save the device’s files" onClose={onClose}>
      <Notice tone="warn">Nothing else keeps the key. If it is lost, “braid thing certify” makes a new one.</Notice>
      <div class="actions start">
        {files.map(([name, text]) => (
          <button key={name} onClick={() => download(name, text)}>
            {name}
          </button>
        ))}
      </div>
    </Dialog>
  );
}

function parseAttribute(line: string): [string, string] {
  const [, key, value = ""] = /^([^=]+)=(.*)$/.exec(line) ?? [];
  if (!key) throw new ApiError("invalid", `“${line}” is not KEY=VALUE`);
  return [key, value];
}
