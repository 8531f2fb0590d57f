from django.db import migrations

from quorate import outbox


def create_tables(apps, schema_editor):
    for statement in outbox.ddl(schema_editor.connection.vendor):
        schema_editor.execute(statement)


def drop_tables(apps, schema_editor):
    for table in "quorate_outbox", "quorate_outbox_lease", "quorate_inbox", "quorate_dead_letters":
        schema_editor.execute(f"drop table if exists {table}")


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    # MySQL cannot create tables in a transaction.
    operations = [migrations.RunPython(create_tables, drop_tables, atomic=False)]
