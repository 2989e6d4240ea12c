// The progress of the devices' jobs, the newest first.

import type { Devices, JobSummary } from "../../api";
import { dateTime, number, visible } from "../../format";
import { Badge, Notice, Panel } from "../../ui/Page";
import { paged, Table } from "../../ui/Table";

const COUNTS = ["#Waiting", "#Queued", "#In progress", "#Succeeded", "#Failed", "#Canceled or removed"];

const failures = ({ progress }: JobSummary) => progress.failed + progress.rejected + progress.timed_out;

function counts(job: JobSummary) {
  const { waiting, queued, in_progress, succeeded, canceled, removed } = job.progress;
  return [waiting, queued, in_progress, succeeded, failures(job), canceled + removed];
}

function Status({ job }: { job: JobSummary }) {
  if (job.status === "aborted") return <Badge tone="bad">Aborted</Badge>;
  if (job.status === "canceled") return <Badge tone="warn">Canceled</Badge>;
  if (job.problem !== null) return <Badge tone="bad">Held up</Badge>;
  const running = job.continuous ? "Continuous" : "In progress";
  return <Badge tone={failures(job) > 0 ? "warn" : "good"}>{job.status === "completed" ? "Completed" : running}</Badge>;
}

export function Jobs({ jobs }: Pick<Devices, "jobs">) {
  const newestFirst = [...jobs].sort((a, b) => b.created_ms - a.created_ms);
  const [shown, pager] = paged(newestFirst, 10);
  return (
    <Panel title="Jobs" aside={pager}>
      {jobs.map(
        ({ name, problem }) =>
          problem !== null && (
            <Notice key={name} tone="bad">
              {visible(`${name}: ${problem}`)}
            </Notice>
          ),
      )}
      <Table label="Jobs" columns={["Job", "Status", "Created", ...COUNTS]}>
        {shown.map((job) => (
          <tr key={job.name}>
            <td>{visible(job.name)}</td>
            <td>
              <Status job={job} />
            </td>
            <td>{dateTime(job.created_ms)}</td>
            {counts(job).map((count, index) => (
              <td key={index} class="number">
                {number(count)}
              </td>
            ))}
          </tr>
        ))}
      </Table>
    </Panel>
  );
}
