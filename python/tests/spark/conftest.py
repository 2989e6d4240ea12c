import os
import sys

import braid.spark
import pyspark
import pytest
from pyspark.sql import SparkSession


@pytest.fixture(scope="session")
def spark(tmp_path_factory):
    """A standalone Spark with two executor processes, all on loopback."""
    directory = tmp_path_factory.mktemp("spark")
    # Spark's workers write below its home, which must not be the installed package. It lacks pyspark.zip, which
    # has no bytecode: on a busy machine, compiling it takes longer than the 10 s that Spark waits for a Python worker.
    home = directory / "home"
    home.mkdir()
    for part in ("bin", "jars"):
        (home / part).symlink_to(os.path.join(pyspark.__path__[0], part))
    os.environ.update(SPARK_HOME=str(home), SPARK_SCALA_VERSION="2.13", PYSPARK_PYTHON=sys.executable)
    os.environ.update(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_HOSTNAME="127.0.0.1", SPARK_LOCAL_DIRS=str(directory))
    # These JVMs live for minutes, on few cores: optimizing compilers and parallel collectors would only cost time.
    os.environ["JAVA_TOOL_OPTIONS"] = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
    settings = {
        "spark.master": "local-cluster[2,1,1024]",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.sql.shuffle.partitions": "2",
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.warehouse.dir": str(directory / "warehouse"),
    }
    session = SparkSession.builder.config(map=settings).getOrCreate()
    braid.spark.register(session)
    yield session
    session.stop()
