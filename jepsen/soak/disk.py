"""A file system of the run's own.

The doctor predicts when a disk will be full. On the machine's disk, other programs would change its verdict.
"""

import subprocess
from pathlib import Path

# Too large for any such prediction. The image is sparse, and takes only the space that is in use.
SIZE = "4T"


def mount_new(image: Path, directory: Path) -> None:
    """The mount ends with the run's mount namespace."""
    directory.mkdir()
    image.touch()
    lazily = "lazy_itable_init=1,lazy_journal_init=1"
    subprocess.run(["mkfs.ext4", "-q", "-T", "largefile4", "-J", "size=64", "-E", lazily, image, SIZE], check=True)
    subprocess.run(["mount", "-o", "loop,discard,noinit_itable", image, directory], check=True)
