"""OpenTofu creates, changes and destroys a device with its rule, with the provider block of docs/use/iot-api.md."""

import json
import shutil
import subprocess
from pathlib import Path

from fleet import ROOT, Fleet
from logins import aws, connects, request

prefix = subprocess.check_output([ROOT / "scripts/opentofu"], text=True).strip()
fleet = Fleet()
run, tofu = fleet.run, f"{prefix}/bin/tofu"

with fleet.cleanup:
    fleet.start_dev()
    url, settings = f"http://127.0.0.1:{fleet.port + 7}", fleet.home / ".tofurc"
    settings.write_text(f'provider_installation {{\n  filesystem_mirror {{ path = "{prefix}/plugins" }}\n}}\n')
    fleet.environment.update(TF_CLI_CONFIG_FILE=str(settings), TF_CLI_ARGS="-no-color", CHECKPOINT_DISABLE="1")
    fleet.environment.update(AWS_ENDPOINT_URL=url, AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
    provider = (ROOT / "docs/use/iot-api.md").read_text().split("```hcl")[1].split("```")[0]
    (fleet.home / "provider.tf").write_text(provider.replace("http://127.0.0.1:4577", url))
    shutil.copy(Path(__file__).with_name("opentofu.tf"), fleet.home)
    request(fleet, "spare", "spare")
    run("braid stream create farm")
    run(f"{tofu} init")
    for step in 1, 2:
        run(f"{tofu} apply -auto-approve -var step={step}")
        # Exits with 2 unless the plan is empty.
        run(f"{tofu} plan -detailed-exitcode -var step={step}")
        files = {"devices-ca.pem": run("braid thing ca roots"), **json.loads(run(f"{tofu} output -json files"))}
        for name, text in files.items():
            (fleet.home / name).write_text(text)
        assert connects(fleet, fleet.port + 5, "pump", "pump")
    assert fleet.records("farm") == [{"step": 2}]
    run(f"{tofu} destroy -auto-approve -var step=2")
    iot = aws("iot", url)
    assert not (iot.list_things()["things"] or iot.list_certificates()["certificates"])
    assert not (iot.list_policies()["policies"] or iot.list_topic_rules()["rules"])
