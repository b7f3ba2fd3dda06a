import os

from dotenv import load_dotenv
from flask import Flask

from app import views
from app.models import db


def create_app(**config):
    load_dotenv()
    app = Flask(__name__)
    app.config.update(
        SECRET_KEY=os.environ.get("SECRET_KEY"),
        SQLALCHEMY_DATABASE_URI=os.environ.get("DATABASE_URL"),
        # replaces connections that the database has closed
        SQLALCHEMY_ENGINE_OPTIONS={"pool_pre_ping": True},
    )
    app.config.update(config)
    db.init_app(app)
    app.register_blueprint(views.blueprint)

    @app.cli.command("create-tables")
    def create_tables():
        """Create the missing tables."""
        db.create_all()

    return app
