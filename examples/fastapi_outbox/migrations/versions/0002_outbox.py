from alembic import op

from quorate import outbox

revision, down_revision = "0002", "0001"


def upgrade():
    for statement in outbox.ddl(op.get_context().dialect.name):
        op.execute(statement)


def downgrade():
    for table in "quorate_outbox", "quorate_outbox_lease", "quorate_inbox", "quorate_dead_letters":
        op.drop_table(table, if_exists=True)
